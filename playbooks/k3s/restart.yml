# Implements `k3sup-rs restart` for `distribution: k3s`: restarts servers one at a time with quorum checks, then agents
# in batches.

- name: Restart servers one at a time, leader last
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Wait for a running re-encryption
      import_tasks: k3s/reencryption-wait.yml
    - name: Restart the service
      import_tasks: k3s/restart-server.yml

- name: Restart agents in batches
  hosts: agents
  serial: "{{ k3sup_agent_batch() }}"
  any_errors_fatal: true
  tasks:
    - name: Prepare the node for the restart
      import_tasks: maintenance-start.yml
    - name: Restart the service
      service:
        name: "{{ layout.service }}"
        state: restarted
        timeout: "{{ k3sup_timeout('start') }}"
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
    - name: Return the node to service
      import_tasks: maintenance-finish.yml
