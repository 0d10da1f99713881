# What `k3sup-rs restart` does: every node is restarted, servers one at a time behind gates, then agents in batches.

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
        timeout: 120
    - name: Another leads
      member:
        state: follower
        node: "{{ inventory_hostname }}"
    - name: Restart
      service:
        name: "{{ layout.service }}"
        state: restarted
    - name: Ready
      ready:
        timeout: 120
    - name: Votes, and has caught up
      member:
        state: caught_up
        node: "{{ inventory_hostname }}"
        timeout: 300

- name: Agents, a few at a time
  hosts: agents
  serial: "25%"
  any_errors_fatal: true
  tasks:
    - name: Restart
      service:
        name: "{{ layout.service }}"
        state: restarted
    - name: Ready
      ready:
        timeout: 120
