# What `k3sup-rs reboot` does: hosts that need it start anew, one at a time behind gates. `k3sup-rs os upgrade` upgrades their packages before.
#
# Beside the variables of site.yml:
#   reboot_all     also hosts that do not need it
#   reboot_never   no host, whatever it needs
#   os_upgrade     packages are upgraded first

- name: Servers, one after another, the leader last
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Care for the machine
      import_tasks: machine.yml

- name: Agents, one after another
  hosts: agents
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Care for the machine
      import_tasks: machine.yml

- name: Load balancers, one after another
  hosts: loadbalancers
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Care for the machine
      import_tasks: machine.yml
    - name: It accepts connections
      wait_for:
        host: "{{ node_ip }}"
        port: "{{ item }}"
        timeout: 120
      loop: "{{ loadbalancer_ports | default([6443, 2379]) }}"
      when: loadbalancer_bind is not defined and due
