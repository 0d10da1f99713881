# First stage of `k3sup-rs certificate rotate-ca`: all nodes trust the new CAs in addition to the old ones. The first
# server generates them, and the others fetch them from a server that has them. A server refuses a stage until all other
# servers have completed the previous one.

- import_playbook: plays/check-servers.yml

- name: Trust the new CAs on servers
  hosts: servers
  serial: 1
  any_errors_fatal: true
  vars:
    k3sup_rotation:
      name: Trust the new CAs
      arguments: [certificate, rotate-ca, --stage, trust]
  tasks:
    - name: Reload the node
      node_disruption: {kind: reload, apply: rotate-on-node.yml}

- name: Trust the new CAs on agents
  hosts: agents
  any_errors_fatal: true
  vars:
    k3sup_rotation:
      name: Register the agent again
      arguments: [certificate, rotate]
  tasks:
    - name: Reload the node
      node_disruption: {kind: reload, apply: rotate-on-node.yml}
