# The plays that follow secrets-encrypt-rotate.yml: all servers load the new key. They run when `encryption_restarts` is
# set.
#
# The server that generated the key is restarted last, once the others have proved that the datastore has the key.

- name: Wait for the new key
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Inspect the encryption after the rotation
      import_tasks: k3s/secrets-encrypt-status.yml
      when: encryption_restarts
    - name: Require a new key
      fail:
        msg: >-
          `k3s secrets-encrypt rotate-keys` timed out on {{ encryption_server }} before it generated a key. No further
          server was restarted. Check that server's log, then run this command again.
      run_once: true
      when: encryption_rotates | default(false) and not ansible_check_mode and encryption.activekey == encryption_previous_key

- name: Load the new key on the other servers, one at a time
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Restart the service
      import_tasks: k3s/restart-server.yml
      when: encryption_restarts and inventory_hostname != encryption_server

- name: Verify that the other servers have the new key
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Hash the key file again
      stat:
        path: "{{ layout.data_dir }}/server/cred/encryption-config.json"
        checksum_algorithm: sha256
      register: loaded_keys
    - name: Require the new key
      fail:
        msg: >-
          {{ inventory_hostname }} did not get the new key from the datastore, so {{ encryption_server }} may hold the
          only copy and was not restarted. Do not restart it, and back up its server/cred/encryption-config.json. Its
          log says why the key was not saved.
      when: >-
        not ansible_check_mode
        and loaded_keys.stat.checksum | default('') != hostvars[encryption_server].loaded_keys.stat.checksum | default('')

- name: Restart the server that generated the key
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Restart the service
      import_tasks: k3s/restart-server.yml
      when: encryption_restarts and inventory_hostname == encryption_server
    - name: Verify the result
      import_tasks: k3s/secrets-encrypt-verify.yml
