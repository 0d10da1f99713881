# What `k3sup-rs up` does: every server and agent of the inventory becomes a ready node of one cluster.
#
# Variables that the run gives each host, beside the inventory's:
#   layout      paths of the distribution: binary, config_dir, config_file, token_file, data_dir, unit_dir, unit_file, env_file,
#               service
#   node_ip     the host's address in the cluster
#   role        server or agent
#   bootstrap   what the servers' disks and live members say this server must do: action (none, start, init, join, rejoin, absent),
#               via and server_url (the server to enter through), remove (members that this server was before)
#   peers       URLs of the other servers, in the inventory's order
#   servers     all servers: name, address, and the supervisor's port
#   loadbalancers   all load balancers: name and address
#   entry_address, entry_url, entry_names   how clients reach the cluster through a load balancer; none without one
#   node        ready: this host's node runs and is ready; supervisor: where it is asked on the host itself, address:port
#   cluster     name, token (a secret: the full K10… form as soon as there is a CA, the bare secret before that), agent_token (the one for
#               agents, in the same forms: the variable agent_token, or without it the cluster's)
#   run         stamp: when the run began, for names of what is set aside

- name: Firewalls let the nodes reach each other
  hosts: servers:agents
  tasks:
    - name: Firewall
      import_tasks: firewall.yml
      when: openings is defined

- name: Start the servers that have the cluster's data, together
  hosts: servers
  tasks:
    - name: Start
      service:
        name: "{{ layout.service }}"
        state: started
      when: bootstrap.action == 'start'

- name: Servers, one after another
  hosts: servers
  serial: 1
  any_errors_fatal: true
  tasks:
    # It is started again and again: with some of its settings in place it would found a cluster of its own, or join too early.
    - name: Stop what runs without its data
      service:
        name: "{{ layout.service }}"
        state: stopped
      when: bootstrap.action in ['init', 'join', 'rejoin']
    - name: Directories
      file:
        path: "{{ item }}"
        state: directory
        mode: "0700"
      loop:
        - "{{ layout.config_dir }}"
        - "{{ layout.config_dir }}/config.yaml.d"
        - "{{ layout.data_dir }}"
    - name: Directory of snapshots
      file:
        path: "{{ config['etcd-snapshot-dir'] }}"
        state: directory
        mode: "0700"
      when: config is defined and config['etcd-snapshot-dir'] is defined
    - name: Binary
      binary:
        path: "{{ layout.binary }}"
      notify: restart the node
    - name: Configuration
      template:
        src: server.yaml.j2
        dest: "{{ layout.config_file }}"
        mode: "0600"
      notify: restart the node
    - name: S3 for snapshots
      template:
        src: snapshot-s3.yaml.j2
        dest: "{{ layout.config_dir }}/config.yaml.d/snapshot-s3.yaml"
        mode: "0600"
      no_log: true
      when: snapshot is defined and snapshot.s3 is defined
      notify: restart the node
    - name: No S3 for snapshots when there is none
      file:
        path: "{{ layout.config_dir }}/config.yaml.d/snapshot-s3.yaml"
        state: absent
      when: snapshot is not defined or snapshot.s3 is not defined
      notify: restart the node
    - name: Names of the load balancers, for the certificate
      template:
        src: loadbalancer.yaml.j2
        dest: "{{ layout.config_dir }}/config.yaml.d/loadbalancer.yaml"
        mode: "0600"
      when: entry_names
      notify: restart the node
    - name: No names of load balancers when there is none
      file:
        path: "{{ layout.config_dir }}/config.yaml.d/loadbalancer.yaml"
        state: absent
      when: not entry_names
      notify: restart the node
    - name: Token for agents alone
      copy:
        content: "{{ agent_token }}\n"
        dest: "{{ layout.config_dir }}/agent-token"
        mode: "0600"
      when: agent_token is defined
      notify: restart the node
    - name: No token for agents alone when there is none
      file:
        path: "{{ layout.config_dir }}/agent-token"
        state: absent
      when: agent_token is not defined
      notify: restart the node
    - name: Service unit
      template:
        src: "server.{{ 'openrc' if ansible_facts.service_mgr == 'openrc' else 'service' }}.j2"
        dest: "{{ layout.unit_file }}"
        mode: "{{ '0755' if ansible_facts.service_mgr == 'openrc' else '0644' }}"
      notify: restart the node
    - name: The service's environment
      template:
        src: env.j2
        dest: "{{ layout.env_file }}"
        mode: "0600"
      no_log: true
      notify: restart the node

    - name: Enter the cluster
      when: bootstrap.action in ['init', 'join', 'rejoin']
      block:
        - name: Token
          copy:
            content: "{{ cluster.token }}\n"
            dest: "{{ layout.token_file }}"
            mode: "0600"
        - name: How to enter
          template:
            src: bootstrap.yaml.j2
            dest: "{{ layout.config_dir }}/config.yaml.d/bootstrap.yaml"
            mode: "0600"
          vars:
            enter: true
        - name: Remove the member that this server was before its disk was lost
          member:
            state: absent
            ids: "{{ bootstrap.remove }}"
          delegate_to: "{{ bootstrap.via }}"
          when: bootstrap.remove
        - name: Set the removed member's data aside
          command:
            argv:
              - mv
              - "{{ layout.data_dir }}/server/db"
              - "{{ layout.data_dir }}/server/db-removed-{{ run.stamp }}"
            removes: "{{ layout.data_dir }}/server/db"
          when: bootstrap.action == 'rejoin'

    # Everything is in place. A node that does not run is started; one that ran before with an older binary or configuration is restarted.
    - name: Service runs
      service:
        name: "{{ layout.service }}"
        state: started
      register: started
    - name: Restart if something changed
      meta: flush_handlers
    - name: Service runs after a boot
      service:
        name: "{{ layout.service }}"
        enabled: true
    - name: Ready, as a voter
      ready:
        timeout: 120
    # From here on the data on disk decides. Should the disk be lost, the node must join, never found a second cluster.
    - name: How to come back
      template:
        src: bootstrap.yaml.j2
        dest: "{{ layout.config_dir }}/config.yaml.d/bootstrap.yaml"
        mode: "0600"
      vars:
        enter: false
  handlers:
    - name: Restart
      listen: restart the node
      service:
        name: "{{ layout.service }}"
        state: restarted
      when: not started.changed
    - name: Ready again
      listen: restart the node
      ready:
        timeout: 120
      when: not started.changed

# docs/loadbalancers.md says which variables there are.
- name: Load balancers, one after another
  hosts: loadbalancers
  serial: 1
  vars:
    # A lab host's own directory; nothing elsewhere.
    root: "{{ ansible_facts.lab_root | default('', true) }}"
    marks: "{{ root }}/var/lib/k3sup-rs"
  tasks:
    - name: Directory of marks
      file:
        path: "{{ marks }}"
        state: directory
        mode: "0755"
    - name: HAProxy
      import_tasks: loadbalancer-haproxy.yml
      when: loadbalancer | default('haproxy') == 'haproxy'
    - name: nginx
      import_tasks: loadbalancer-nginx.yml
      when: loadbalancer | default('haproxy') == 'nginx'
    - name: keepalived
      import_tasks: loadbalancer-keepalived.yml
      when: loadbalancer_vip is defined
    - name: Reload what changed
      meta: flush_handlers
    - name: It accepts connections
      wait_for:
        host: "{{ node_ip }}"
        port: "{{ item }}"
        timeout: 30
      loop: "{{ loadbalancer_ports | default([6443, 2379]) }}"
      when: loadbalancer_bind is not defined
  handlers:
    # A failed switch may leave a reload pending for the program that is not in use.
    - name: Reload HAProxy
      listen: reload HAProxy
      service:
        name: haproxy
        state: reloaded
      when: loadbalancer | default('haproxy') == 'haproxy'
    - name: Reload nginx
      listen: reload nginx
      service:
        name: nginx
        state: reloaded
      when: loadbalancer | default('haproxy') == 'nginx'
    - name: Reload keepalived
      listen: reload keepalived
      service:
        name: keepalived
        state: reloaded

- name: Agents
  hosts: agents
  tasks:
    - name: Directories
      file:
        path: "{{ item }}"
        state: directory
        mode: "0700"
      loop:
        - "{{ layout.config_dir }}"
        - "{{ layout.config_dir }}/config.yaml.d"
        - "{{ layout.data_dir }}"
    - name: Binary
      binary:
        path: "{{ layout.binary }}"
      notify: restart the node
    - name: Token
      copy:
        content: "{{ cluster.agent_token }}\n"
        dest: "{{ layout.token_file }}"
        mode: "0600"
    - name: Configuration
      template:
        src: agent.yaml.j2
        dest: "{{ layout.config_file }}"
        mode: "0600"
      notify: restart the node
    # A registered agent knows all servers; which one it met first does not matter any more.
    - name: Where to register
      template:
        src: bootstrap.yaml.j2
        dest: "{{ layout.config_dir }}/config.yaml.d/bootstrap.yaml"
        mode: "0600"
      vars:
        enter: true
      when: not node.ready
    - name: Service unit
      template:
        src: "agent.{{ 'openrc' if ansible_facts.service_mgr == 'openrc' else 'service' }}.j2"
        dest: "{{ layout.unit_file }}"
        mode: "{{ '0755' if ansible_facts.service_mgr == 'openrc' else '0644' }}"
      notify: restart the node
    - name: The service's environment
      template:
        src: env.j2
        dest: "{{ layout.env_file }}"
        mode: "0600"
      no_log: true
      notify: restart the node
    # Everything is in place. A node that does not run is started; one that ran before with an older binary or configuration is restarted.
    - name: Service runs
      service:
        name: "{{ layout.service }}"
        state: started
      register: started
    - name: Restart if something changed
      meta: flush_handlers
    - name: Service runs after a boot
      service:
        name: "{{ layout.service }}"
        enabled: true
    - name: Ready
      ready:
        timeout: 120
  handlers:
    - name: Restart
      listen: restart the node
      service:
        name: "{{ layout.service }}"
        state: restarted
      when: not started.changed
    - name: Ready again
      listen: restart the node
      ready:
        timeout: 120
      when: not started.changed
