# nginx with its stream module in front of the servers. What was there before is remembered for reset, and for a change to HAProxy.
- name: What nginx did before
  import_tasks: loadbalancer-remember.yml
  vars: {program: nginx}
- name: nginx is installed
  package:
    name: "{{ ['nginx', 'libnginx-mod-stream' if ansible_os_family == 'Debian' else 'nginx-mod-stream'] }}"
  register: balancer_package
- name: Remember that it came with this
  file:
    path: "{{ marks }}/installed-nginx"
    state: touch
    access_time: preserve
    modification_time: preserve
    mode: "0644"
  when: balancer_package is changed
- name: Keep the configuration that was there
  command:
    argv: [cp, -p, /etc/nginx/nginx.conf, /etc/nginx/nginx.conf.before-k3sup]
    creates: "{{ marks }}/loadbalancer-nginx"
    removes: /etc/nginx/nginx.conf
- name: Remember that it is the load balancer
  file:
    path: "{{ marks }}/loadbalancer-nginx"
    state: touch
    access_time: preserve
    modification_time: preserve
    mode: "0644"
# Looking at a configuration opens the file with the process's number, whose directory only the first start makes.
- name: Directory for its process's number
  file:
    path: /run/nginx
    state: directory
  when: ansible_os_family == 'Alpine'
- name: nginx's configuration
  template:
    src: nginx.conf.j2
    dest: /etc/nginx/nginx.conf
    mode: "0644"
    validate: nginx -t -q -c %s
  notify: reload nginx
- name: What tells SELinux of ports
  package:
    name: policycoreutils-python-utils
  when: ansible_selinux.status == 'enabled'
- name: SELinux lets it listen and connect
  import_tasks: loadbalancer-selinux.yml
  vars:
    program: nginx
    switches: [httpd_can_network_connect]
    ports: "{{ loadbalancer_ports | default([6443] if distribution == 'k3s' else [6443, 2379]) }}"
  when: ansible_selinux.status == 'enabled'
- name: Take over from HAProxy
  import_tasks: loadbalancer-switch.yml
  vars: {program: nginx, other: haproxy}
- name: nginx runs now and after a boot
  service:
    name: nginx
    state: started
    enabled: true
