# What `k3sup-rs restore` and `recover` make sure of on the server that is reset, while it is fenced and stopped: that it has what a
# reset needs, also when it never was a server. All else they do themselves, step by step (docs/operations/restore.md), and `site.yml`
# brings up the rest.

- name: The server that is restored first
  hosts: servers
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
    - name: Configuration
      template:
        src: server.yaml.j2
        dest: "{{ layout.config_file }}"
        mode: "0600"
    - name: Names of the load balancers, for the certificate
      template:
        src: loadbalancer.yaml.j2
        dest: "{{ layout.config_dir }}/config.yaml.d/loadbalancer.yaml"
        mode: "0600"
      when: entry_names
    - name: Token
      copy:
        content: "{{ cluster.token }}\n"
        dest: "{{ layout.token_file }}"
        mode: "0600"
    - name: Token for agents alone
      copy:
        content: "{{ agent_token }}\n"
        dest: "{{ layout.config_dir }}/agent-token"
        mode: "0600"
      when: agent_token is defined
    - name: Service unit
      template:
        src: "server.{{ 'openrc' if ansible_facts.service_mgr == 'openrc' else 'service' }}.j2"
        dest: "{{ layout.unit_file }}"
        mode: "{{ '0755' if ansible_facts.service_mgr == 'openrc' else '0644' }}"
    - name: The service's environment
      template:
        src: env.j2
        dest: "{{ layout.env_file }}"
        mode: "0600"
      no_log: true
    - name: The service manager knows the unit
      service:
        name: "{{ layout.service }}"
        daemon_reload: true
