# Implements `k3sup-rs os upgrade`: upgrades the packages and the kernel of every host, one host at a time with quorum
# checks. See reboot.yml.

- import_playbook: reboot.yml
  vars:
    os_upgrade: true
