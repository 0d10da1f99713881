# Implements `k3sup-rs upgrade` for `distribution: k3s`: upgrades servers one at a time with quorum checks, then agents
# in batches. Each node is drained first. Nodes that already have the target version are skipped.

# The first upgraded server rolls out new system pods, and they may be scheduled on any node.
- name: Copy the air-gap images to all nodes
  hosts: servers:agents
  any_errors_fatal: true
  tasks:
    - name: Install the air-gap images
      import_tasks: k3s/images.yml

- name: Upgrade servers one at a time, leader last
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Upgrade the node
      import_tasks: k3s/upgrade-node.yml

- name: Upgrade agents in batches
  hosts: agents
  serial: "{{ k3sup_agent_batch() }}"
  any_errors_fatal: true
  tasks:
    - name: Upgrade the node
      import_tasks: k3s/upgrade-node.yml
