# The first stage of `k3sup-rs certificate rotate-ca`: all nodes believe the new CAs beside the old ones. The first server makes them,
# the others get them from a server that has them. A server refuses a stage as long as another has not taken the one before.

- name: Servers believe the new CAs, too
  hosts: servers
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Believe the new CAs
      command:
        argv:
          ["{{ layout.binary }}", certificate, rotate-ca, --stage, trust, --data-dir, "{{ layout.data_dir }}", --server, "{{ node.supervisor }}"]
    - name: Ready
      ready:
        timeout: 120

- name: Agents believe the new CAs, too
  hosts: agents
  any_errors_fatal: true
  tasks:
    - name: Register again
      command:
        argv: ["{{ layout.binary }}", certificate, rotate, --data-dir, "{{ layout.data_dir }}", --server, "{{ node.supervisor }}"]
    - name: Ready
      ready:
        timeout: 120
