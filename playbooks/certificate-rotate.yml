# Implements `k3sup-rs certificate rotate`: every node reissues its certificates and presents them on new connections.
# Nothing is restarted.

- name: Rotate server certificates, one at a time
  hosts: servers
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Rotate the certificates
      command:
        argv: ["{{ layout.binary }}", certificate, rotate, --data-dir, "{{ layout.data_dir }}", --server, "{{ k3sup_node.supervisor }}"]
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"

- name: Rotate agent certificates
  hosts: agents
  tasks:
    - name: Rotate the certificate
      command:
        argv: ["{{ layout.binary }}", certificate, rotate, --data-dir, "{{ layout.data_dir }}", --server, "{{ k3sup_node.supervisor }}"]
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
