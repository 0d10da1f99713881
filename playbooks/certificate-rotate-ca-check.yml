# Runs before `k3sup-rs certificate rotate-ca` generates any key, so that a refused run or an unreachable host leaves
# none behind for a later rotation.

- name: Check the servers
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
