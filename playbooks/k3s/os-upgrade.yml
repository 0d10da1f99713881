# Implements `k3sup-rs os upgrade` for `distribution: k3s`. The steps are the same as for the built-in node.

- import_playbook: reboot.yml
  vars:
    os_upgrade: true
