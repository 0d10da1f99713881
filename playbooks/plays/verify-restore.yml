# Starts the services that a failed or interrupted `k3sup-rs verify` has stopped.

- name: Start all servers
  hosts: servers
  tasks:
    - name: Start the service
      service:
        name: "{{ layout.service }}"
        state: started
        timeout: "{{ k3sup_timeout('start_cluster') }}"
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"

- name: Start all load balancers
  hosts: loadbalancers
  tasks:
    - name: Start the service
      service:
        name: "{{ k3sup_setting('loadbalancer') }}"
        state: started
