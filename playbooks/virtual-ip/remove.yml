# Undoes virtual-ip/configure.yml. The packages stay, because other services may use them.

- name: Release the virtual IP
  service:
    name: k3sup-vip
    state: stopped
    enabled: false
- name: Detach the virtual IP from the node's service
  blockinfile:
    path: "/etc/conf.d/{{ layout.service }}"
    marker: "# {mark} k3sup-vip"
    state: absent
    create: true
  when: ansible_facts.service_mgr == 'openrc'
# The directory goes last: it tells the next run that something is left.
- name: Remove the files of the virtual IP
  file:
    path: "{{ item }}"
    state: absent
  loop:
    - "{{ layout.unit_dir }}/k3sup-vip{{ '' if ansible_facts.service_mgr == 'openrc' else '.service' }}"
    - "{{ layout.config_dir }}/config.yaml.d/k3sup-previous-vip.yaml"
    - /usr/libexec/keepalived/k3sup-check-api
    - /etc/k3sup-vip
- name: Reload the service manager
  service:
    daemon_reload: true
