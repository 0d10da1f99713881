# Refuses to enable the encryption of Secrets on a running cluster, which is the job of
# `k3sup-rs secrets-encrypt enable`. A server that is merely restarted with the setting generates a key that no other
# server has.
- name: Look for encryption keys
  stat:
    path: "{{ layout.data_dir }}/server/cred/encryption-config.json"
    get_checksum: false
  register: keys
- name: Refuse to enable encryption on one server
  fail:
    msg: >-
      the cluster runs without encrypted Secrets, but the inventory sets `secrets-encryption`. Nothing was changed.
      Enable it on all servers with: k3sup-rs secrets-encrypt enable
  when: k3sup_bootstrap.action in ['none', 'start'] and not keys.stat.exists
