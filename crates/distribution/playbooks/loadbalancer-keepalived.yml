# One address for all load balancers: it is where a load balancer works.
- name: What keepalived needs to know is there
  assert:
    quiet: true
    that:
      - "':' in loadbalancer_vip or loadbalancer_vip_password is defined"
      - "':' in loadbalancer_vip or loadbalancer_vip_password | default('') | length in [1, 2, 3, 4, 5, 6, 7, 8]"
      - "(':' in loadbalancer_vip) == (':' in node_ip)"
      - root | length == 0
    fail_msg: >-
      loadbalancer_vip needs balancers whose own addresses (node_ip) are of the same family, real hosts, and, if it is an IPv4 address,
      loadbalancer_vip_password (at most 8 characters: VRRP has no more)
- name: What keepalived did before
  import_tasks: loadbalancer-remember.yml
  vars: {program: keepalived}
- name: What asks the cluster is there
  stat:
    path: /usr/bin/curl
    get_checksum: false
  register: curl
# RHEL 9 and its kin have it in a package of another name, which this one conflicts with.
- name: curl is installed
  package:
    name: curl
  when: not curl.stat.exists
- name: keepalived is installed
  package:
    name: keepalived
  register: keepalived_package
- name: Remember that it came with this
  file:
    path: "{{ marks }}/installed-keepalived"
    state: touch
    access_time: preserve
    modification_time: preserve
    mode: "0644"
  when: keepalived_package is changed
- name: Keep the configuration that was there
  command:
    argv: [cp, -p, /etc/keepalived/keepalived.conf, /etc/keepalived/keepalived.conf.before-k3sup]
    creates: "{{ marks }}/loadbalancer-keepalived"
    removes: /etc/keepalived/keepalived.conf
- name: Remember that it holds the address
  file:
    path: "{{ marks }}/loadbalancer-keepalived"
    state: touch
    access_time: preserve
    modification_time: preserve
    mode: "0644"
- name: keepalived's configuration
  template:
    src: keepalived.conf.j2
    dest: /etc/keepalived/keepalived.conf
    mode: "0600"
    validate: keepalived -t -f %s
  notify: reload keepalived
- name: SELinux lets it ask the cluster
  import_tasks: loadbalancer-selinux.yml
  vars: {program: keepalived, switches: [keepalived_connect_any], ports: []}
  when: ansible_selinux.status == 'enabled'
- name: keepalived runs now and after a boot
  service:
    name: keepalived
    state: started
    enabled: true
