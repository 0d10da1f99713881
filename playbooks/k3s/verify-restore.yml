# How `k3sup-rs verify` puts back what it stopped with `distribution: k3s`, when it was interrupted or something failed. `up` does the same, and
# more.

- name: All servers run
  hosts: servers
  tasks:
    - name: Start
      service:
        name: "{{ layout.service }}"
        state: started
        timeout: "{{ k3sup_timeout('start_cluster') }}"
    - name: Ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"

- name: All load balancers run
  hosts: loadbalancers
  tasks:
    - name: Start
      service:
        name: "{{ k3sup_setting('loadbalancer') }}"
        state: started
