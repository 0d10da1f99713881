# HAProxy in front of the servers. What was there before is remembered for reset, and for a change to nginx.
- name: What HAProxy did before
  import_tasks: loadbalancer-remember.yml
  vars: {program: haproxy}
- name: HAProxy is installed
  package:
    name: haproxy
  register: balancer_package
- name: Remember that it came with this
  file:
    path: "{{ marks }}/installed-haproxy"
    state: touch
    access_time: preserve
    modification_time: preserve
    mode: "0644"
  when: balancer_package is changed
- name: Directory of a lab host's configuration
  file:
    path: "{{ root }}/etc/haproxy"
    state: directory
    mode: "0755"
  when: root | length > 0
- name: Unit of a lab host
  template:
    src: haproxy.service.j2
    dest: "{{ layout.unit_dir }}/haproxy.service"
    mode: "0644"
  when: root | length > 0
- name: Keep the configuration that was there
  command:
    argv: [cp, -p, "{{ root }}/etc/haproxy/haproxy.cfg", "{{ root }}/etc/haproxy/haproxy.cfg.before-k3sup"]
    creates: "{{ marks }}/loadbalancer-haproxy"
    removes: "{{ root }}/etc/haproxy/haproxy.cfg"
- name: Remember that it is the load balancer
  file:
    path: "{{ marks }}/loadbalancer-haproxy"
    state: touch
    access_time: preserve
    modification_time: preserve
    mode: "0644"
- name: HAProxy's configuration
  template:
    src: haproxy.cfg.j2
    dest: "{{ root }}/etc/haproxy/haproxy.cfg"
    mode: "0644"
    validate: haproxy -c -f %s
  notify: reload HAProxy
- name: SELinux lets it listen and connect
  import_tasks: loadbalancer-selinux.yml
  vars: {program: haproxy, switches: [haproxy_connect_any], ports: []}
  when: ansible_selinux.status == 'enabled'
- name: Take over from nginx
  import_tasks: loadbalancer-switch.yml
  vars: {program: haproxy, other: nginx}
- name: HAProxy runs now and after a boot
  service:
    name: haproxy
    state: started
    enabled: true
