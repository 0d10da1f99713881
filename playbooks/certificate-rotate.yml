# Implements `k3sup-rs certificate rotate`: every node reissues its certificates and presents them on new connections.
# The node keeps running, but restarts its Kubernetes components.

- name: Rotate the certificates of broken servers
  hosts: servers
  serial: 1
  any_errors_fatal: true
  vars: &rotation
    k3sup_rotation:
      name: Rotate the certificates
      arguments: [certificate, rotate]
  tasks:
    - name: Reload a broken server
      node_disruption: {kind: reload, apply: rotate-on-node.yml}
      when: k3sup_node.has_api and inventory_hostname not in k3sup_api_servers

- name: Rotate server certificates, one at a time
  hosts: servers
  serial: 1
  any_errors_fatal: true
  vars: *rotation
  tasks:
    - name: Reload a working server
      node_disruption: {kind: reload, apply: rotate-on-node.yml}
      when: not k3sup_node.has_api or inventory_hostname in k3sup_api_servers

- name: Rotate agent certificates
  hosts: agents
  vars:
    k3sup_rotation:
      name: Rotate the certificate
      arguments: [certificate, rotate]
  tasks:
    - name: Reload the node
      node_disruption: {kind: reload, apply: rotate-on-node.yml}
