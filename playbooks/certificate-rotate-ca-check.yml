# Runs before `k3sup-rs certificate rotate-ca` generates any key, so that a refused run or an unreachable host leaves
# none behind for a later rotation.

- import_playbook: plays/check-servers.yml
