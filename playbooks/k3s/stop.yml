# Implements `k3sup-rs stop` for `distribution: k3s`. The steps are the same as for the built-in node.

- import_playbook: stop.yml
