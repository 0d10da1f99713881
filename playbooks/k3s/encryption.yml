# Refuses to enable the encryption of Secrets on a running cluster, which is the job of
# `k3sup-rs secrets-encrypt enable`. A server that is merely restarted with the setting generates a key that no other
# server has. Also refuses to drop the setting while Secrets are encrypted.
- name: Look for encryption keys
  stat:
    path: "{{ layout.data_dir }}/server/cred/encryption-config.json"
    get_checksum: false
  register: keys
# If only the keys are missing, K3s gets them from its datastore at its next start.
- name: Look for the state of the encryption
  stat:
    path: "{{ layout.data_dir }}/server/cred/encryption-state.json"
    get_checksum: false
  register: key_state
- name: Refuse to enable encryption on one server
  fail:
    msg: >-
      the cluster runs without encrypted Secrets, but the inventory sets `secrets-encryption`. Nothing was changed.
      Enable it on all servers with: k3sup-rs secrets-encrypt enable
  when:
    - k3s_config['secrets-encryption'] | default(false) | bool
    - k3sup_bootstrap.action in ['none', 'start'] and not keys.stat.exists and not key_state.stat.exists
- name: Keep the setting while Secrets are encrypted
  when: (keys.stat.exists or key_state.stat.exists) and not k3s_config | k3sup.encrypts_secrets(k3s_settings | default({})) and not run.past_fence
  block:
    # The first provider is the one that encrypts. `k3s secrets-encrypt disable` puts `identity` there.
    - name: Check whether this run would turn the encryption off
      shell:
        cmd: |
          {% if k3s_config['secrets-encryption'] is undefined %}
          grep -qs '^secrets-encryption:' {{ (layout.config_file ~ ('.d/zz-k3sup-rs.yaml' if k3s_adopted else '')) | quote }} &&
          {% endif %}
          ! grep -q '"providers": *.."identity"' {{ keys.stat.path | quote }}
      changed_when: false
      failed_when: false
      check_mode: false
      register: drops_encryption
    - name: Refuse to turn the encryption off
      fail:
        msg: >-
          Secrets are encrypted, and without `secrets-encryption` {{ inventory_hostname }} could not read them. Its
          configuration was not changed. Put `secrets-encryption: true` into `config`.
      when: drops_encryption.rc == 0
