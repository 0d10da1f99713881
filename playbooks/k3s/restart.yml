# Implements `k3sup-rs restart` for `distribution: k3s`: restarts servers one at a time with quorum checks, then agents
# in batches.

- name: Restart servers one at a time, leader last
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    # An override of the next file may be from a release in which it relied on this.
    - name: Wait for a running re-encryption
      import_tasks: k3s/reencryption-wait.yml
    - name: Restart the service
      import_tasks: k3s/restart-server.yml

- import_playbook: plays/restart-agents.yml
