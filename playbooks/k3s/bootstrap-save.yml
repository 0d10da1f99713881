# Saves the bootstrap files of a server that has just started to the datastore, if that may lack something: a changed
# agent token, or the encryption keys after the restore of a snapshot that has none. Snapshots and new servers get the
# datastore's copy. Needs passwd-file.yml and encryption.yml.
#
# K3s replaces that copy only in a rotation, so this rotates the token to its current value (k3s
# pkg/server/handlers/token.go, `tokenRotate`; pkg/cluster/storage.go, `migrateTokens` then has nothing to do).

- name: Update the bootstrap data in the datastore
  vars:
    passwd_now: "{{ passwd_files.results[0].stat }}"
    saves_restored_keys: "{{ k3s_after_restore is defined and keys.stat.exists and k3s_config | k3sup.encrypts_secrets(k3s_settings | default({})) }}"
    # An external datastore may outlive all its servers, and be from before encryption was the default.
    saves_new_keys: >-
      {{ k3s_external and not k3sup_ready_servers and not (keys.stat.exists or key_state.stat.exists)
      and inventory_hostname == ansible_play_hosts_all | first and k3s_config | k3sup.encrypts_secrets({}) }}
  when:
    - not ansible_check_mode and (saves_new_keys or k3sup_bootstrap.action in ['none', 'start'])
    - saves_new_keys or saves_restored_keys or (not run.past_fence and passwd_before is defined and passwd_now | k3sup.is_rewritten_since(passwd_before))
  block:
    # The encryption keys are saved too, so this server must run with the same ones as all others.
    - name: Compare the encryption keys of the servers
      command:
        argv: ["{{ layout.binary }}", secrets-encrypt, status, --output=json, "--data-dir={{ layout.data_dir }}", "--server=https://{{ k3sup_node.supervisor }}"]
      changed_when: false
      failed_when: false
      register: key_comparison
      when: keys.stat.exists and not saves_restored_keys
    - name: Read the server's token
      slurp:
        src: "{{ layout.data_dir }}/server/token"
      register: server_token_file
      no_log: true
    - name: Save the bootstrap data
      vars:
        server_password: "{{ server_token_file.content | b64decode | trim | k3sup.token_secret }}"
      uri:
        url: "https://{{ k3sup_node.supervisor }}/v1-k3s/token"
        method: PUT
        ca_path: "{{ layout.data_dir }}/server/tls/server-ca.crt"
        use_proxy: false
        headers:
          Authorization: "Basic {{ ('server:' ~ server_password) | b64encode }}"
        body_format: json
        body:
          newToken: "{{ server_password | string }}"
        timeout: 60
      register: bootstrap_saved
      changed_when: bootstrap_saved.status | default(0) == 200
      failed_when: false
      no_log: true
      when: key_comparison is skipped or key_comparison.stdout | k3sup.encryption_state in ['prepared', 'encrypted']
    # A release without this request has no other way to save them, and its restore must still end.
    - name: Require the encryption keys in the datastore
      fail:
        msg: K3s on {{ inventory_hostname }} refused to save its encryption keys to the datastore, so new snapshots may lack them
      when: saves_restored_keys and bootstrap_saved.status | default(0) >= 500
    - name: Warn that the encryption keys were not saved
      debug:
        msg: >-
          warning: K3s on {{ inventory_hostname }} did not save its encryption keys to the datastore. If the restored
          snapshot is from before Secrets were encrypted, new snapshots and new servers lack the keys until you run:
          k3sup-rs secrets-encrypt rotate-keys
      when: saves_restored_keys and not bootstrap_saved.changed
    - name: Warn that the agent token was not saved
      debug:
        msg: >-
          warning: K3s on {{ inventory_hostname }} did not save the agent token to the datastore. If it crashes, OpenRC
          cannot respawn it: run `rc-service {{ layout.service }} restart` then. `k3sup-rs token rotate` saves the token.
      when: ansible_facts.service_mgr == 'openrc' and not bootstrap_saved.changed
