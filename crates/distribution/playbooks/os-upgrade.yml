# What `k3sup-rs os upgrade` does: the packages and the kernel of every host, one at a time behind gates. See reboot.yml.

- import_playbook: reboot.yml
  vars:
    os_upgrade: true
