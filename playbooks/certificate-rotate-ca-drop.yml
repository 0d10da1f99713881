# Third stage of `k3sup-rs certificate rotate-ca`: nodes stop trusting the old CAs. The token files get the new CA hash
# first, because a token with the old hash cannot be used to join after this stage.

- name: Write the new CA hash to the token files
  hosts: servers:agents
  any_errors_fatal: true
  tasks:
    - name: Write the token file
      copy:
        content: "{{ k3sup_cluster.token if inventory_hostname in groups.servers else k3sup_cluster.agent_token }}\n"
        dest: "{{ layout.token_file }}"
        mode: "0600"

- name: Stop trusting the old CAs on servers
  hosts: servers
  serial: 1
  any_errors_fatal: true
  vars:
    k3sup_rotation:
      name: Remove the old CAs
      arguments: [certificate, rotate-ca, --stage, drop]
  tasks:
    - name: Reload the node
      node_disruption: {kind: reload, apply: rotate-on-node.yml}

- name: Stop trusting the old CAs on agents
  hosts: agents
  any_errors_fatal: true
  vars:
    k3sup_rotation:
      name: Register the agent again
      arguments: [certificate, rotate]
  tasks:
    - name: Reload the node
      node_disruption: {kind: reload, apply: rotate-on-node.yml}
