# Implements `k3sup-rs reset` for K3s.

- import_playbook: plays/reset.yml
  vars: {k3sup_removal_tasks: k3s/remove-node.yml}
