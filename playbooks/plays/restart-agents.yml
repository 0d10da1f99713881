# The last play of `k3sup-rs restart`.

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
