# `k3sup-rs secrets-encrypt enable` on a running cluster: one server stores an encryption configuration without a key,
# all servers are restarted with the setting, and a key rotation then encrypts every Secret. If it is interrupted, run
# it again.

# `order: rolling` also checks, before anything changes, that the servers can be restarted one at a time.
- name: Check the cluster
  hosts: servers
  order: rolling
  any_errors_fatal: true
  tasks:
    - name: Require the setting in the inventory
      fail:
        msg: >-
          `secrets-encryption` is not set in the inventory, and a server that joins later must have the setting. Put
          `secrets-encryption: true` into `config` of all servers first. Nothing was changed.
      when: not k3s_config['secrets-encryption'] | default(false) | bool
    - name: Inspect the encryption
      import_tasks: k3s/secrets-encrypt-status.yml
      vars:
        encryption_may_be_pending: true
    # The configuration is rewritten below, which would drop a separate agent token that the inventory lacks.
    - name: Check the agents' token
      import_tasks: k3s/check-agent-token.yml
      when: not k3s_adopted and not encryption.enable | default(false)

- name: Store the encryption configuration
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Prepare the datastore
      when: inventory_hostname == encryption_server and encryption_nodes | k3sup.encryption_setup != 'keep'
      block:
        - name: Refuse to replace existing keys
          fail:
            msg: >-
              {{ encryption_nodes | selectattr('has_keys') | map(attribute='name') | join(', ') }} has encryption keys,
              but no API server runs with `secrets-encryption`. Enabling it again would replace keys that Secrets may be
              encrypted with. Nothing was changed. To use these keys again: k3sup-rs up
          when: encryption_nodes | k3sup.encryption_setup == 'refuse'
        # K3s saves the configuration to the datastore only when it creates this file, and an interrupted run may not
        # have got that far.
        - name: Remove the keyless configuration of an interrupted run
          file:
            path: "{{ layout.data_dir }}/server/cred/encryption-config.json"
            state: absent
        - name: Create the encryption configuration
          command:
            argv: ["{{ layout.binary }}", secrets-encrypt, enable, "--data-dir={{ layout.data_dir }}", "--server=https://{{ k3sup_node.supervisor }}"]
            timeout: 120
          register: enable_result
          failed_when: false
        - name: Report that K3s refused
          fail:
            msg: >-
              K3s refused to enable encryption: {{ enable_result.stderr }}. Enabling it on a running cluster requires 1.33.10,
              1.34.6, 1.35.3 or later. No server was restarted. If this K3s is older, upgrade first: k3sup-rs upgrade
          when: enable_result.rc | default(0) != 0
    # `k3s secrets-encrypt disable` keeps the keys, and K3s rotates none in that state.
    - name: Turn the existing key back on
      command:
        argv: ["{{ layout.binary }}", secrets-encrypt, enable, "--data-dir={{ layout.data_dir }}", "--server=https://{{ k3sup_node.supervisor }}"]
        timeout: 120
      when: inventory_hostname == encryption_server and encryption.enable is defined and encryption.enable is false and encryption_node.has_keys

# A server without etcd compares `secrets-encryption` with an etcd server at every start (k3s pkg/cluster/bootstrap.go,
# `compareConfig`), which is why `order: rolling` starts with the etcd servers. It must have the setting by then, because
# it loses its leases and exits while the only etcd server restarts.
- name: Write the setting on the servers without etcd
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Write the configuration
      import_tasks: k3s/server-config.yml
      when: not encryption.enable | default(false) and inventory_hostname not in (servers | selectattr('store') | map(attribute='name'))
  handlers:
    - name: Defer the restart
      listen: restart the node
      debug:
        msg: the restart follows those of the etcd servers

- name: Apply the setting, one server at a time
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Apply the setting
      when: not encryption.enable | default(false)
      block:
        - name: Write the configuration
          import_tasks: k3s/server-config.yml
        - name: Restart the service
          import_tasks: k3s/restart-server.yml
  handlers:
    - name: Note the restart
      listen: restart the node
      debug:
        msg: restarted with the new configuration

- name: Encrypt all Secrets
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Read the encryption status after the restarts
      import_tasks: k3s/secrets-encrypt-status.yml
    - name: Require the same configuration everywhere
      fail:
        msg: >-
          the servers have different encryption configurations, so no key was generated and no Secret was encrypted.
          Compare server/cred/encryption-config.json on the servers, and check that each runs with `secrets-encryption`.
      run_once: true
      when: not ansible_check_mode and encryption | k3sup.encryption_state(encryption_in_sync) == 'diverged'
    - name: Schedule the restarts
      set_fact:
        encryption_restarts: "{{ encryption | k3sup.encryption_state(encryption_in_sync) != 'encrypted' }}"
    - name: Generate the first key
      import_tasks: k3s/secrets-encrypt-rotate.yml
      when: not encryption.enable | default(false)

- import_playbook: k3s/secrets-encrypt-restart.yml
