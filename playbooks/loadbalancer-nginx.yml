# Sets up nginx with its stream module in front of the servers. The previous state is recorded for `reset` and for a
# switch to HAProxy.
- name: Record the previous nginx state
  import_tasks: loadbalancer-record-state.yml
  vars: {program: nginx}
- name: Install nginx
  package:
    name: "{{ ['nginx', 'libnginx-mod-stream' if ansible_os_family == 'Debian' else 'nginx-mod-stream'] }}"
  register: balancer_package
- name: Record the package installation
  file:
    path: "{{ marks }}/installed-nginx"
    state: touch
    access_time: preserve
    modification_time: preserve
    mode: "0644"
  when: balancer_package is changed
- name: Back up the existing configuration
  command:
    argv: [cp, -p, /etc/nginx/nginx.conf, /etc/nginx/nginx.conf.before-k3sup]
    creates: "{{ marks }}/loadbalancer-nginx"
    removes: /etc/nginx/nginx.conf
- name: Mark the load balancer as managed
  file:
    path: "{{ marks }}/loadbalancer-nginx"
    state: touch
    access_time: preserve
    modification_time: preserve
    mode: "0644"
# Validating the configuration opens the PID file, whose directory is otherwise created only by the first start.
- name: Create the PID file directory
  file:
    path: /run/nginx
    state: directory
  when: ansible_os_family == 'Alpine'
- name: Write the nginx configuration
  template:
    src: nginx.conf.j2
    dest: /etc/nginx/nginx.conf
    mode: "0644"
    validate: nginx -t -q -c %s
  notify: reload nginx
- name: Install semanage
  package:
    name: policycoreutils-python-utils
  when: ansible_selinux.status == 'enabled'
- name: Allow the load balancer in SELinux
  import_tasks: loadbalancer-selinux.yml
  vars:
    program: nginx
    switches: [httpd_can_network_connect]
    ports: "{{ k3sup_setting('loadbalancer_ports') }}"
  when: ansible_selinux.status == 'enabled'
- name: Take over from HAProxy
  import_tasks: loadbalancer-switch.yml
  vars: {program: nginx, other: haproxy}
- name: Start and enable nginx
  service:
    name: nginx
    state: started
    enabled: true
