# What `k3sup-rs certificate rotate` does with K3s: its own `k3s certificate rotate` wants a node that is stopped, so one server after
# another, behind gates and the leader last, then each agent, is stopped and started.

- name: What K3s can do
  hosts: servers:agents
  any_errors_fatal: true
  tasks:
    - name: Ask its command line
      command:
        argv: ["{{ layout.binary }}", certificate, rotate, --help]
      changed_when: false
      failed_when: false
      check_mode: false
      register: k3s_help
    - name: An old K3s has no such command
      fail:
        msg: >-
          K3s on this host has no `k3s certificate rotate`: it came in December 2021. Nothing was touched. Upgrade first: k3sup-rs upgrade.
          Or run k3sup-rs restart: a start makes anew what has less than 90 days left.
      when: k3s_help.rc != 0
    - name: Wait for a running re-encryption
      import_tasks: k3s/reencryption-wait.yml

- name: Servers, one after another, the leader last
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: The others can do without it
      member:
        state: spare
        node: "{{ inventory_hostname }}"
        timeout: 300
    - name: Another leads
      member:
        state: follower
        node: "{{ inventory_hostname }}"
    - name: Rotate
      import_tasks: k3s/certificate-rotate-node.yml
    - name: Votes, and has caught up
      member:
        state: caught_up
        node: "{{ inventory_hostname }}"
        timeout: 300

- name: Agents, one after another
  hosts: agents
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Rotate
      import_tasks: k3s/certificate-rotate-node.yml
