# Sets up keepalived, which assigns one virtual IP address to whichever load balancer is healthy.
- name: Check the keepalived variables
  assert:
    quiet: true
    that:
      - "':' in loadbalancer_vip or loadbalancer_vip_password is defined"
      - "':' in loadbalancer_vip or loadbalancer_vip_password | default('') | length in [1, 2, 3, 4, 5, 6, 7, 8]"
      - "(':' in loadbalancer_vip) == (':' in node_ip | first_address)"
      - root | length == 0
    fail_msg: >-
      loadbalancer_vip needs load balancers that are not lab hosts and whose addresses (node_ip) are of the same IP
      family. An IPv4 address also needs loadbalancer_vip_password (at most 8 characters, the limit of VRRP)
- name: Record the previous keepalived state
  import_tasks: loadbalancer-record-state.yml
  vars: {program: keepalived}
- name: Look for curl
  stat:
    path: /usr/bin/curl
    get_checksum: false
  register: curl
# RHEL 9 and its derivatives ship curl in a differently named package that conflicts with this one.
- name: Install curl
  package:
    name: curl
  when: not curl.stat.exists
- name: Install keepalived
  package:
    name: keepalived
  register: keepalived_package
- name: Record the package installation
  file:
    path: "{{ marks }}/installed-keepalived"
    state: touch
    access_time: preserve
    modification_time: preserve
    mode: "0644"
  when: keepalived_package is changed
- name: Back up the existing configuration
  command:
    argv: [cp, -p, /etc/keepalived/keepalived.conf, /etc/keepalived/keepalived.conf.before-k3sup]
    creates: "{{ marks }}/loadbalancer-keepalived"
    removes: /etc/keepalived/keepalived.conf
- name: Mark keepalived as managed
  file:
    path: "{{ marks }}/loadbalancer-keepalived"
    state: touch
    access_time: preserve
    modification_time: preserve
    mode: "0644"
- name: Write the keepalived configuration
  template:
    src: keepalived.conf.j2
    dest: /etc/keepalived/keepalived.conf
    mode: "0600"
    validate: keepalived -t -f %s
  notify: reload keepalived
- name: Allow the health check in SELinux
  import_tasks: loadbalancer-selinux.yml
  vars: {program: keepalived, switches: [keepalived_connect_any], ports: []}
  when: ansible_selinux.status == 'enabled'
- name: Start and enable keepalived
  service:
    name: keepalived
    state: started
    enabled: true
