# The part of `k3sup-rs restore` that precedes the restore of volumes, for the built-in node.

- import_playbook: plays/prepare-hosts.yml
