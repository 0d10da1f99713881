# How `k3sup-rs verify` puts back what it stopped, when it was interrupted or something failed. `up` does the same, and more.

- name: All servers run
  hosts: servers
  tasks:
    - name: Start
      service:
        name: "{{ layout.service }}"
        state: started
    - name: Ready
      ready:
        timeout: "{{ kubernetes_node.start_timeout | default(120) }}"

- name: All load balancers run
  hosts: loadbalancers
  tasks:
    - name: Start
      service:
        name: "{{ loadbalancer | default('haproxy') }}"
        state: started
