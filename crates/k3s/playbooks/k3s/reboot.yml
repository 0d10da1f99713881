# Implements `k3sup-rs reboot` for `distribution: k3s`. The steps are the same as for the built-in node, except that
# agents are drained before the reboot and uncordoned after it.

- import_playbook: reboot.yml
