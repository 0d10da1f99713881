# The part of `k3sup-rs restore` and `recover` that prepares the server to be reset while it is fenced and stopped. It
# installs what a reset needs, even if the host has never been a server. The commands perform the other steps themselves
# (docs/operations/restore.md), and `site.yml` brings up the remaining nodes.

- name: Prepare the first server for the restore
  hosts: servers
  tasks:
    - name: Create the directories
      file:
        path: "{{ item }}"
        state: directory
        mode: "0700"
      loop:
        - "{{ layout.config_dir }}"
        - "{{ layout.config_dir }}/config.yaml.d"
        - "{{ layout.data_dir }}"
    - name: Create the binary directory
      import_tasks: bin-directory.yml
    - name: Install the binary
      binary:
        path: "{{ layout.binary }}"
    - name: Write the inventory's files
      import_tasks: host-files.yml
    - name: Install Kubernetes
      when: kubernetes_source is defined
      block:
        - name: Install the programs
          import_tasks: kubernetes-install.yml
        - name: Configure Kubernetes
          import_tasks: kubernetes-configure.yml
    - name: Write the configuration
      template:
        src: server.yaml.j2
        dest: "{{ layout.config_file }}"
        mode: "0600"
    - name: Write the load balancer TLS SANs
      template:
        src: loadbalancer.yaml.j2
        dest: "{{ layout.config_dir }}/config.yaml.d/loadbalancer.yaml"
        mode: "0600"
      when: entry_names
    - name: Write the token file
      copy:
        content: "{{ k3sup_cluster.token }}\n"
        dest: "{{ layout.token_file }}"
        mode: "0600"
    - name: Write the agent token
      copy:
        content: "{{ agent_token }}\n"
        dest: "{{ layout.config_dir }}/agent-token"
        mode: "0600"
      when: agent_token is defined
    - name: Write the service unit
      template:
        src: "server.{{ 'openrc' if ansible_facts.service_mgr == 'openrc' else 'service' }}.j2"
        dest: "{{ layout.unit_file }}"
        mode: "{{ '0755' if ansible_facts.service_mgr == 'openrc' else '0644' }}"
    - name: Write the service environment
      template:
        src: env.j2
        dest: "{{ layout.env_file }}"
        mode: "0600"
      no_log: true
    - name: Reload the service manager
      service:
        name: "{{ layout.service }}"
        daemon_reload: true
  handlers:
    - name: Defer the restart
      listen: restart the node
      debug:
        msg: the service is started later in the restore
