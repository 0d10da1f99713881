# What `k3sup-rs os upgrade` does with `distribution: k3s`: the same as without.

- import_playbook: reboot.yml
  vars:
    os_upgrade: true
