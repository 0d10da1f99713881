# Implements `k3sup-rs verify --quorum-loss` for K3s.

- import_playbook: plays/verify-quorum.yml
