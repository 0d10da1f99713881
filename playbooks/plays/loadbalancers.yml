# Sets up the load balancers. docs/guide/loadbalancers.md lists the variables.

- name: Set up the load balancers, one at a time
  hosts: loadbalancers
  serial: 1
  vars:
    # This is the root directory of a lab host, and empty on other hosts.
    root: "{{ ansible_facts.lab_root | default('', true) }}"
    marks: "{{ root }}/var/lib/k3sup-rs"
  tasks:
    - name: Create the marker directory
      file:
        path: "{{ marks }}"
        state: directory
        mode: "0755"
    - name: Set up HAProxy
      import_tasks: loadbalancer-haproxy.yml
      when: k3sup_setting('loadbalancer') == 'haproxy'
    - name: Set up nginx
      import_tasks: loadbalancer-nginx.yml
      when: k3sup_setting('loadbalancer') == 'nginx'
    - name: Set up keepalived
      import_tasks: loadbalancer-keepalived.yml
      when: loadbalancer_vip is defined
    - name: Reload the changed services
      meta: flush_handlers
    - name: Wait for the load balancer ports
      wait_for:
        host: "{{ node_ip | first_address }}"
        port: "{{ item }}"
        timeout: 30
      loop: "{{ k3sup_setting('loadbalancer_ports') }}"
      when: loadbalancer_bind is not defined
  handlers:
    # A failed switch may leave a reload pending for the program that is not in use.
    - name: Reload HAProxy
      listen: reload HAProxy
      service:
        name: haproxy
        state: reloaded
      when: k3sup_setting('loadbalancer') == 'haproxy'
    - name: Reload nginx
      listen: reload nginx
      service:
        name: nginx
        state: reloaded
      when: k3sup_setting('loadbalancer') == 'nginx'
    - name: Reload keepalived
      listen: reload keepalived
      service:
        name: keepalived
        state: reloaded
