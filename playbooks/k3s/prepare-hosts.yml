# The part of `k3sup-rs restore` that precedes the restore of volumes, for K3s.

- import_playbook: plays/prepare-hosts.yml
