# Implements `k3sup-rs secrets-encrypt enable`. Encryption is always on, but an imported snapshot may have unencrypted Secrets.

- name: Encrypt all Secrets with the current key
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Store every Secret again
      command:
        argv:
          ["{{ layout.binary }}", secrets-encrypt, enable, --stage, reencrypt, --data-dir, "{{ layout.data_dir }}", --server, "{{ k3sup_node.supervisor }}"]
      run_once: true
