# Sets up HAProxy in front of the servers. The previous state is recorded for `reset` and for a switch to nginx.
- name: Record the previous HAProxy state
  import_tasks: loadbalancer-record-state.yml
  vars: {program: haproxy}
- name: Install HAProxy
  package:
    name: haproxy
  register: balancer_package
- name: Record the package installation
  file:
    path: "{{ marks }}/installed-haproxy"
    state: touch
    access_time: preserve
    modification_time: preserve
    mode: "0644"
  when: balancer_package is changed
- name: Create the lab host's HAProxy directory
  file:
    path: "{{ root }}/etc/haproxy"
    state: directory
    mode: "0755"
  when: root | length > 0
- name: Write the lab host's HAProxy unit
  template:
    src: haproxy.service.j2
    dest: "{{ layout.unit_dir }}/haproxy.service"
    mode: "0644"
  when: root | length > 0
- name: Back up the existing configuration
  command:
    argv: [cp, -p, "{{ root }}/etc/haproxy/haproxy.cfg", "{{ root }}/etc/haproxy/haproxy.cfg.before-k3sup"]
    creates: "{{ marks }}/loadbalancer-haproxy"
    removes: "{{ root }}/etc/haproxy/haproxy.cfg"
- name: Mark the load balancer as managed
  file:
    path: "{{ marks }}/loadbalancer-haproxy"
    state: touch
    access_time: preserve
    modification_time: preserve
    mode: "0644"
- name: Write the HAProxy configuration
  template:
    src: haproxy.cfg.j2
    dest: "{{ root }}/etc/haproxy/haproxy.cfg"
    mode: "0644"
    validate: haproxy -c -f %s
  notify: reload HAProxy
- name: Allow the load balancer in SELinux
  import_tasks: loadbalancer-selinux.yml
  vars: {program: haproxy, switches: [haproxy_connect_any], ports: []}
  when: ansible_selinux.status == 'enabled'
- name: Take over from nginx
  import_tasks: loadbalancer-switch.yml
  vars: {program: haproxy, other: nginx}
- name: Start and enable HAProxy
  service:
    name: haproxy
    state: started
    enabled: true
