# First part of `k3sup-rs replace` for the built-in node.

- import_playbook: plays/replace.yml
