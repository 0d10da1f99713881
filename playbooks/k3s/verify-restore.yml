# Cleans up after `k3sup-rs verify` for K3s.

- import_playbook: plays/verify-restore.yml
