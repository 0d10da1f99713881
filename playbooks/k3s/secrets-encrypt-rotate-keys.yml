# `k3sup-rs secrets-encrypt rotate-keys`: a new key for the cluster's Secrets. The other servers can read what is
# written with it only after a restart, so that follows at once, one server at a time. If it is interrupted, run it
# again.

# `order: rolling` also checks, before the key changes, that the servers can be restarted one at a time.
- name: Check the cluster
  hosts: servers
  order: rolling
  any_errors_fatal: true
  tasks:
    - name: Check the K3s version
      import_tasks: k3s/check-rotation-version.yml
    - name: Inspect the encryption
      import_tasks: k3s/secrets-encrypt-status.yml
      vars:
        encryption_may_be_pending: true
    - name: Require encryption
      fail:
        msg: >-
          the cluster's Secrets are not encrypted. Enable encryption first: k3sup-rs secrets-encrypt enable
      run_once: true
      when: not encryption.enable | default(false)

- name: Rotate the key
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Rotate the key
      import_tasks: k3s/secrets-encrypt-rotate.yml
    - name: Schedule the restarts
      set_fact:
        encryption_restarts: true

- import_playbook: k3s/secrets-encrypt-restart.yml
