# Implements `k3sup-rs restart`: restarts servers one at a time with quorum checks, then agents in batches.

- name: Restart servers one at a time, leader last
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Check quorum without this server
      member:
        state: spare
        node: "{{ inventory_hostname }}"
        timeout: 120
    - name: Prepare the node for the restart
      import_tasks: maintenance-start.yml
    - name: Transfer leadership
      member:
        state: follower
        node: "{{ inventory_hostname }}"
    - name: Restart the service
      service:
        name: "{{ layout.service }}"
        state: restarted
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
    - name: Wait until the member has caught up
      member:
        state: caught_up
        node: "{{ inventory_hostname }}"
        timeout: 300
    - name: Return the node to service
      import_tasks: maintenance-finish.yml

- import_playbook: plays/restart-agents.yml
