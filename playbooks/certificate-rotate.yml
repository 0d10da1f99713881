# Implements `k3sup-rs certificate rotate`: every node reissues its certificates and presents them on new connections.
# The node keeps running, but restarts its Kubernetes components.

- name: Rotate the certificates of broken servers
  hosts: servers
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Rotate on a broken server
      when: k3sup_node.has_api and inventory_hostname not in k3sup_api_servers
      block: &rotate
        - name: Check that another API server works
          member:
            state: api_spare
          when: k3sup_node.has_api
        - name: Rotate the certificates
          command:
            argv: ["{{ layout.binary }}", certificate, rotate, --data-dir, "{{ layout.data_dir }}", --server, "{{ k3sup_node.supervisor }}"]
        - name: Wait until the node is ready
          ready:
            timeout: "{{ k3sup_timeout('ready') }}"

- name: Rotate server certificates, one at a time
  hosts: servers
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Rotate on a working server
      when: not k3sup_node.has_api or inventory_hostname in k3sup_api_servers
      block: *rotate

- name: Rotate agent certificates
  hosts: agents
  tasks:
    - name: Rotate the certificate
      command:
        argv: ["{{ layout.binary }}", certificate, rotate, --data-dir, "{{ layout.data_dir }}", --server, "{{ k3sup_node.supervisor }}"]
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
