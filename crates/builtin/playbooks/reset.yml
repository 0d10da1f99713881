# What `k3sup-rs reset` does: hosts become as they were before `up`. All data of the nodes is removed.

- name: Agents first
  hosts: agents
  tasks:
    - name: Remove the node
      import_tasks: remove-node.yml
  handlers:
    - name: Forget the units
      listen: units are gone
      service:
        daemon_reload: true

- name: Servers
  hosts: servers
  tasks:
    - name: Remove the node
      import_tasks: remove-node.yml
  handlers:
    - name: Forget the units
      listen: units are gone
      service:
        daemon_reload: true

- name: Load balancers
  hosts: loadbalancers
  vars:
    root: "{{ ansible_facts.lab_root | default('', true) }}"
    marks: "{{ root }}/var/lib/k3sup-rs"
  tasks:
    - name: keepalived
      import_tasks: remove-loadbalancer.yml
      vars: {program: keepalived, config: /etc/keepalived/keepalived.conf}
    - name: HAProxy
      import_tasks: remove-loadbalancer.yml
      vars: {program: haproxy, config: "{{ root }}/etc/haproxy/haproxy.cfg"}
    - name: nginx
      import_tasks: remove-loadbalancer.yml
      vars: {program: nginx, config: /etc/nginx/nginx.conf}
    - name: A lab host's unit
      file:
        path: "{{ layout.unit_dir }}/haproxy.service"
        state: absent
      when: root | length > 0

# Last, for a host may be in several groups, and handlers have marks there, too.
- name: What was remembered on hosts
  hosts: servers:agents:loadbalancers
  tasks:
    - name: The firewall
      import_tasks: firewall-close.yml
    - name: Marks
      file:
        path: "{{ ansible_facts.lab_root | default('', true) }}/var/lib/k3sup-rs"
        state: absent
    - name: Remove the executor
      import_tasks: remove-executor.yml
