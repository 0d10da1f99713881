# Implements `k3sup-rs reboot`: reboots the hosts that need it, one at a time with quorum checks. `k3sup-rs os upgrade`
# upgrades their packages first.
#
# Variables, in addition to those of site.yml:
#   reboot_all     also reboot hosts that do not need it
#   reboot_never   reboot no host, even if it needs it
#   os_upgrade     upgrade the packages first

- name: Maintain servers one at a time, leader last
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Maintain the host
      import_tasks: maintain-host.yml

- name: Maintain agents one at a time
  hosts: agents
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Maintain the host
      import_tasks: maintain-host.yml

- name: Maintain load balancers one at a time
  hosts: loadbalancers
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Maintain the host
      import_tasks: maintain-host.yml
    - name: Wait for the load balancer ports
      wait_for:
        host: "{{ node_ip | first_address }}"
        port: "{{ item }}"
        timeout: 120
      loop: "{{ k3sup_setting('loadbalancer_ports') }}"
      when: loadbalancer_bind is not defined and due
