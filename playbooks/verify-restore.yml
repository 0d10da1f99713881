# Cleans up after `k3sup-rs verify` for the built-in node.

- import_playbook: plays/verify-restore.yml
