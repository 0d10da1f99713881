# What `k3sup-rs certificate rotate` does: every node makes its certificates anew and shows them on new connections. Nothing is restarted.

- name: Servers, one after another
  hosts: servers
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: New certificates
      command:
        argv: ["{{ layout.binary }}", certificate, rotate, --data-dir, "{{ layout.data_dir }}", --server, "{{ node.supervisor }}"]
    - name: Ready
      ready:
        timeout: 120

- name: Agents
  hosts: agents
  tasks:
    - name: New certificate
      command:
        argv: ["{{ layout.binary }}", certificate, rotate, --data-dir, "{{ layout.data_dir }}", --server, "{{ node.supervisor }}"]
    - name: Ready
      ready:
        timeout: 120
