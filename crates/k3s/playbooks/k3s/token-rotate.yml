# What `k3sup-rs token rotate` does with K3s: `cluster.token` is the new token. Of K3s's own nodes none can be started with the old one as
# soon as the cluster has the new one, so all servers get it before the first of them is restarted. Each play can be run again.
#
# `k3sup-rs token rotate` runs the tasks with the tag `ask` by themselves first, before a new token is made.

# In the order of the restarts: that one server after another can be spared is looked at now, too.
- name: What K3s can do
  hosts: servers
  order: rolling
  any_errors_fatal: true
  tasks:
    - name: Agents
      import_tasks: k3s/token-of-agents.yml
      tags: [ask]
    - name: Ask its command line
      command:
        argv: ["{{ layout.binary }}", token, rotate, --help]
      changed_when: false
      failed_when: false
      check_mode: false
      register: k3s_help
      tags: [ask]
    - name: An old K3s keeps its token
      fail:
        msg: >-
          K3s on this server cannot replace a token: `k3s token rotate` is in 1.28.3 and later (and in 1.25.15, 1.26.10 and 1.27.7). Nothing was
          touched. Upgrade first: k3sup-rs upgrade
      when: "'--new-token' not in k3s_help.stdout | default('')"
      tags: [ask]
    - name: Wait for a running re-encryption
      import_tasks: k3s/reencryption-wait.yml
      tags: [ask]

- name: The cluster
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: New token
      token:
        value: "{{ cluster.token }}"
      run_once: true

- name: All servers, before one of them starts again
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Token file
      import_tasks: k3s/token-file.yml
      vars:
        node_token: "{{ cluster.token }}"

- name: Servers, one after another, the leader last
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    # A server goes on to take the old token until it starts again.
    - name: Restart
      import_tasks: k3s/restart-server.yml

# With an `agent_token` of their own, agents do not have the token that ends.
- name: Agents, a few at a time
  hosts: agents
  serial: "25%"
  tasks:
    - name: The new token
      when: agent_token is not defined
      block:
        - name: Token file
          import_tasks: k3s/token-file.yml
          vars:
            node_token: "{{ cluster.token }}"
        - name: Restart
          service:
            name: "{{ layout.service }}"
            state: restarted
            timeout: "{{ k3s_start_timeout | default(300) }}"
        - name: Ready
          ready:
            timeout: 300
