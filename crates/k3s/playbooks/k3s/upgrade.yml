# What `k3sup-rs upgrade` does with `distribution: k3s`: another K3s on every host, servers one at a time behind gates, then agents in
# batches, drained before and given work again after. Nodes that have it already are left alone.

# The first upgraded server rolls out new system pods, and they may be scheduled on any node.
- name: Air-gap images, on all nodes first
  hosts: servers:agents
  any_errors_fatal: true
  tasks:
    - name: Images
      import_tasks: k3s/images.yml

- name: Servers, one after another, the leader last
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Upgrade the node
      import_tasks: k3s/upgrade-node.yml

- name: Agents, a few at a time
  hosts: agents
  serial: "25%"
  any_errors_fatal: true
  tasks:
    - name: Upgrade the node
      import_tasks: k3s/upgrade-node.yml
