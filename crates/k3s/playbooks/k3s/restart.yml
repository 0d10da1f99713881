# What `k3sup-rs restart` does with `distribution: k3s`: every node is restarted, servers one at a time behind gates, then agents in batches.

- name: Servers, one after another, the leader last
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Wait for a running re-encryption
      import_tasks: k3s/reencryption-wait.yml
    - name: Restart
      import_tasks: k3s/restart-server.yml

- name: Agents, a few at a time
  hosts: agents
  serial: "25%"
  any_errors_fatal: true
  tasks:
    - name: Restart
      service:
        name: "{{ layout.service }}"
        state: restarted
        timeout: "{{ k3s_start_timeout | default(300) }}"
    - name: Ready
      ready:
        timeout: 300
