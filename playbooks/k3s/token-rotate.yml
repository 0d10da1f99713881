# Implements `k3sup-rs token rotate` for K3s. `k3sup_cluster.token` is the new token. Once the cluster has the new token, no
# K3s node can start with the old one, so all servers get it before the first restart. Each play is idempotent.
#
# The command first runs the tasks tagged `ask` on their own, before it generates a new token.

# `order: rolling` also checks, before anything changes, that the servers can be restarted one at a time.
- name: Check that K3s supports the rotation
  hosts: servers
  order: rolling
  any_errors_fatal: true
  tasks:
    - name: Check the agent token
      import_tasks: k3s/check-agent-token.yml
      tags: [ask]
    - name: Check that K3s has the command
      command:
        argv: ["{{ layout.binary }}", token, rotate, --help]
      changed_when: false
      failed_when: false
      check_mode: false
      register: k3s_help
      tags: [ask]
    - name: Refuse a K3s that cannot rotate the token
      fail:
        msg: >-
          K3s on this server cannot rotate the token: `k3s token rotate` requires 1.28.3 or later (or 1.25.15, 1.26.10,
          1.27.7). Nothing was changed. Upgrade first: k3sup-rs upgrade
      when: "'--new-token' not in k3s_help.stdout | default('')"
      tags: [ask]
    - name: Wait for a running re-encryption
      import_tasks: k3s/reencryption-wait.yml
      tags: [ask]

# If a rotation was interrupted after it had updated the datastore, a server that has stopped since cannot start with its
# token file. K3s writes the new token into `server/token` of the server that rotates, but before the datastore has it.
- name: Start the servers that need the new token
  hosts: servers
  any_errors_fatal: true
  vars:
    store_servers: "{{ servers | selectattr('store') | map(attribute='name') | list }}"
    is_store_down: "{{ store_servers | intersect(k3sup_ready_servers) | length == 0 and not ansible_check_mode }}"
  tasks:
    - name: Read the token files
      slurp:
        src: "{{ item }}"
      loop: ["{{ layout.data_dir }}/server/token", "{{ layout.token_file }}"]
      failed_when: false
      no_log: true
      register: token_files
      when: is_store_down
    - name: Look for the new token
      set_fact:
        has_rotated: "{{ token_files.results[0].content | default('') | b64decode | trim | k3sup.token_secret == k3sup_cluster.token | k3sup.token_secret }}"
      no_log: true
      when: is_store_down
    - name: Try the new token
      when: is_store_down and ansible_play_hosts | map('extract', hostvars, 'has_rotated') | select | list | length > 0
      block:
        - name: Write the token file
          import_tasks: k3s/token-file.yml
          vars:
            node_token: "{{ k3sup_cluster.token }}"
        - name: Check the password file
          import_tasks: k3s/passwd-file.yml
          vars: {passwd_will_change: true}
        # The service manager keeps trying, and a server without etcd starts only after one with it.
        - name: Start the service
          service:
            name: "{{ layout.service }}"
            state: started
            timeout: 10
          failed_when: false
        - name: Wait until the node is ready
          ready:
            timeout: "{{ k3sup_timeout('ready') }}"
      rescue:
        - name: Restore the token file
          copy:
            content: "{{ token_files.results[1].content | b64decode }}"
            dest: "{{ layout.token_file }}"
            mode: "0600"
          no_log: true
          when: token_files.results[1].content is defined
        - name: Report the server that does not start
          fail:
            msg: >-
              {{ inventory_hostname }} does not start with the new token either. If it had a token file, that was
              restored. The error was:
              {{ ansible_failed_result.msg | default(ansible_failed_task.name) }}

- name: Update the token in the datastore
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Rotate the token
      token:
        value: "{{ k3sup_cluster.token }}"
      when: inventory_hostname == (k3sup_ready_servers | select('in', ansible_play_hosts) | list + ansible_play_hosts) | first

- name: Write the new token on all servers
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Write the token file
      import_tasks: k3s/token-file.yml
      vars:
        node_token: "{{ k3sup_cluster.token }}"
    - name: Write the agent token
      copy:
        content: "{{ agent_token }}\n"
        dest: "{{ layout.config_dir }}/agent-token"
        mode: "0600"
      when: k3s_derives_agent_token | default(false)
    - name: Check the password file
      import_tasks: k3s/passwd-file.yml
      vars: {passwd_will_change: true}

- name: Restart servers one at a time, leader last
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    # A server keeps accepting the old token until it restarts.
    - name: Restart the service
      import_tasks: k3s/restart-server.yml

# An `agent_token` of the user's does not depend on the token that is being replaced.
- name: Restart agents in batches
  hosts: agents
  serial: "{{ k3sup_agent_batch() }}"
  tasks:
    - name: Switch the agent to the new token
      when: agent_token is not defined or k3s_derives_agent_token | default(false)
      block:
        - name: Write the token file
          import_tasks: k3s/token-file.yml
          vars:
            node_token: "{{ k3sup_cluster.agent_token }}"
        - name: Restart the node
          node_disruption:
            kind: restart
