# Implements `k3sup-rs reset` for the built-in node.

- import_playbook: plays/reset.yml
  vars: {k3sup_removal_tasks: remove-node.yml}
