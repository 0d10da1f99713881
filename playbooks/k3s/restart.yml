# Implements `k3sup-rs restart` for `distribution: k3s`: restarts servers one at a time with quorum checks, then agents
# in batches.

- name: Restart servers one at a time, leader last
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Restart the service
      import_tasks: k3s/restart-server.yml

- import_playbook: plays/restart-agents.yml
