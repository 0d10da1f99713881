# Implements `k3sup-rs certificate rotate` for K3s. `k3s certificate rotate` requires a stopped node, so each node is
# stopped and started in turn: first the servers, with quorum checks and the leader last, then the agents.

- name: Check that K3s supports the rotation
  hosts: servers:agents
  any_errors_fatal: true
  tasks:
    - name: Check that K3s has the command
      command:
        argv: ["{{ layout.binary }}", certificate, rotate, --help]
      changed_when: false
      failed_when: false
      check_mode: false
      register: k3s_help
    - name: Refuse a K3s that cannot rotate certificates
      fail:
        msg: >-
          K3s on this host has no `k3s certificate rotate`, which was added in December 2021. Nothing was changed.
          Upgrade first: k3sup-rs upgrade. Or run k3sup-rs restart: K3s renews certificates that expire within 90 days
          when it starts.
      when: k3s_help.rc != 0
    - name: Wait for a running re-encryption
      import_tasks: k3s/reencryption-wait.yml

- name: Rotate server certificates, leader last
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Rotate the node's certificates
      import_tasks: k3s/certificate-rotate-node.yml

- name: Rotate agent certificates, one at a time
  hosts: agents
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Rotate the node's certificates
      import_tasks: k3s/certificate-rotate-node.yml
