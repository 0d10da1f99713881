# The last play of `k3sup-rs restart`.

- name: Restart agents in batches
  hosts: agents
  serial: "{{ k3sup_agent_batch() }}"
  any_errors_fatal: true
  tasks:
    - name: Restart the node
      node_disruption:
        kind: restart
