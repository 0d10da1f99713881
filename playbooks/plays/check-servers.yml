# Stops the run unless all servers are ready.

- name: Check the servers
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
