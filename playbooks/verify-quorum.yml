# Implements `k3sup-rs verify --quorum-loss` for the built-in node.

- import_playbook: plays/verify-quorum.yml
