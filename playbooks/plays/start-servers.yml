# Starts all servers, and waits until each is a voter that has caught up.

- name: Start all servers
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Start the service
      service:
        name: "{{ layout.service }}"
        state: started
        timeout: "{{ k3sup_timeout('start_cluster') }}"
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
    - name: Wait until the member has caught up
      member:
        state: caught_up
        node: "{{ inventory_hostname }}"
        timeout: "{{ k3sup_timeout('ready') }}"
