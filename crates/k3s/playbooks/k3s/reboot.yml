# What `k3sup-rs reboot` does with `distribution: k3s`: the same. Agents are drained before and get work again after.

- import_playbook: reboot.yml
