# A cluster that runs is told to encrypt its Secrets by a verb of its own: a server that is just started with the setting makes a key that no
# other server has.
- name: Keys that Secrets are encrypted with
  stat:
    path: "{{ layout.data_dir }}/server/cred/encryption-config.json"
    get_checksum: false
  register: keys
- name: Encryption is turned on for all servers together
  fail:
    msg: >-
      the cluster runs without encrypted Secrets, and the inventory wants them (`secrets-encryption`). Nothing was touched. Turn it on:
      k3sup-rs secrets-encrypt enable
  when: bootstrap.action in ['none', 'start'] and not keys.stat.exists
