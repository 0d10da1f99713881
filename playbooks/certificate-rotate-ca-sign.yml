# Second stage of `k3sup-rs certificate rotate-ca`: servers and agents switch to certificates signed by the new CAs.

- name: Issue server certificates from the new CAs
  hosts: servers
  serial: 1
  any_errors_fatal: true
  vars:
    k3sup_rotation:
      name: Sign certificates with the new CAs
      arguments: [certificate, rotate-ca, --stage, sign]
  tasks:
    - name: Reload the node
      node_disruption: {kind: reload, apply: rotate-on-node.yml}

- name: Issue agent certificates from the new CAs
  hosts: agents
  any_errors_fatal: true
  vars:
    k3sup_rotation:
      name: Register the agent again
      arguments: [certificate, rotate]
  tasks:
    - name: Reload the node
      node_disruption: {kind: reload, apply: rotate-on-node.yml}
