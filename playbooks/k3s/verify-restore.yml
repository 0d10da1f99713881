# How `k3sup-rs verify` puts back what it stopped with `distribution: k3s`, when it was interrupted or something failed. `up` does the same, and
# more.

- name: All servers run
  hosts: servers
  tasks:
    - name: Start
      service:
        name: "{{ layout.service }}"
        state: started
        timeout: "{{ k3s_start_timeout | default(900) }}"
    - name: Ready
      ready:
        timeout: 300

- name: All load balancers run
  hosts: loadbalancers
  tasks:
    - name: Start
      service:
        name: "{{ loadbalancer | default('haproxy') }}"
        state: started
