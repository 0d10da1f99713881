# First part of `k3sup-rs replace` for K3s.

- import_playbook: plays/replace.yml
