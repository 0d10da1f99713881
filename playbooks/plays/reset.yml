# Returns hosts to their state before `up` and deletes all node data. `k3sup_removal_tasks` names the file that removes a node.

- name: Reset the agents
  hosts: agents
  tasks:
    - name: Remove the node
      import_tasks: "{{ k3sup_removal_tasks }}"
  handlers:
    - name: Reload the service manager
      listen: units are gone
      service:
        daemon_reload: true

- name: Reset the servers
  hosts: servers
  tasks:
    - name: Remove the virtual IP
      include_tasks: virtual-ip/remove.yml
      when: k3sup_vip_installed is defined
    - name: Remove the node
      import_tasks: "{{ k3sup_removal_tasks }}"
  handlers:
    - name: Reload the service manager
      listen: units are gone
      service:
        daemon_reload: true

- name: Reset the load balancers
  hosts: loadbalancers
  vars:
    root: "{{ ansible_facts.lab_root | default('', true) }}"
    marks: "{{ root }}/var/lib/k3sup-rs"
  tasks:
    - name: Remove keepalived
      import_tasks: remove-loadbalancer.yml
      vars: {program: keepalived, config: /etc/keepalived/keepalived.conf}
    - name: Remove HAProxy
      import_tasks: remove-loadbalancer.yml
      vars: {program: haproxy, config: "{{ root }}/etc/haproxy/haproxy.cfg"}
    - name: Remove nginx
      import_tasks: remove-loadbalancer.yml
      vars: {program: nginx, config: /etc/nginx/nginx.conf}
    - name: Remove the lab host's HAProxy unit
      file:
        path: "{{ layout.unit_dir }}/haproxy.service"
        state: absent
      when: root | length > 0

# This play runs last because a host may be in several groups, and pending handlers keep their markers in the same
# directory.
- name: Remove the remaining state from hosts
  hosts: servers:agents:loadbalancers
  tasks:
    - name: Close the firewall ports
      import_tasks: firewall-close.yml
    - name: Remove the marker files
      file:
        path: "{{ ansible_facts.lab_root | default('', true) }}/var/lib/k3sup-rs"
        state: absent
    - name: Remove the executor
      import_tasks: remove-executor.yml
