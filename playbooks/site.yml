# Implements `k3sup-rs up`: makes every server and agent in the inventory a ready node of one cluster.
#
# Each host gets these variables in addition to those of the inventory:
#   layout          the distribution's paths: binary, config_dir, config_file, token_file, data_dir, unit_dir,
#                   unit_file, env_file, service
#   node_ip         the host's address in the cluster
#   role            server or agent
#   k3sup_bootstrap what this server must do, derived from the servers' disks and the live members: action (none,
#                   start, init, join, rejoin, absent), via and server_url (the server to join through), remove
#                   (this server's stale members)
#   peers           the URLs of the other servers, in inventory order
#   servers         all servers: name, address and supervisor port
#   loadbalancers   all load balancers: name and address
#   entry_address, entry_url, entry_names
#                   the cluster's endpoint behind a load balancer; none if there is no load balancer
#   k3sup_node      ready (whether this host's node is running and ready), supervisor (its address:port as seen
#                   from the host itself), registered (whether the cluster lists it), has_kubelet, has_api
#   k3sup_cluster   name, token (secret; in the full K10… form once there is a CA, the bare secret before that),
#                   agent_token (in the same forms; the variable agent_token if set, otherwise derived from the token)
#   run             stamp (the start time of the run, used in the names of backups)
#   k3sup_files     the variable `files`, rendered; k3sup_public_files is the same without secret content
#   k3sup_kernel_settings   `kernel_modules` and `sysctl`, checked: modules, sysctl and retain (see host-settings.yml)
#   k3sup_rollout   the number of agents to restart at once (batch), and the batches of `up` (batches_of_up)
#   k3sup_ready_servers   the servers that were ready when the run started
#   k3sup_outdated_agents the agents that must restart to fetch new settings from the servers
#   k3sup_joining_hosts   in `replace` and `remove`, the only hosts that get a new release
#
# With Kubernetes, it also gets these:
#   k3sup_api_servers   the servers whose API worked when the run started
#   k3sup_api_host      the server through which to reach the API while this host is maintained
#   kubernetes_node     releases_dir, runs_pods, nodes_without_pods, start_timeout, cluster_cidr, dns_address, domain and addons
#   kubernetes_source   the release: version, current (the installed version), programs (name, path on the control
#                       node and is_executable), images, and on servers the path of kubectl

- name: Check the inventory against the cluster
  hosts: servers:agents
  any_errors_fatal: true
  tasks:
    - name: Validate the manifests
      import_tasks: manifests-check.yml
    - name: Validate the paths in the arguments
      include_tasks: kubernetes-check-files.yml
      when: kubernetes_source is defined and (config is defined or k3s_registries is defined)

- import_playbook: plays/prepare-hosts.yml

- name: Prepare the virtual IP
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Install the programs for the virtual IP
      include_tasks: virtual-ip/install.yml
      when: k3sup_vip is defined

- name: Configure the firewalls
  hosts: servers:agents
  tasks:
    - name: Open the firewall ports
      import_tasks: firewall.yml
      when: k3sup_firewall_rules is defined

- name: Install Kubernetes
  hosts: servers:agents
  any_errors_fatal: true
  tasks:
    - name: Install the programs
      import_tasks: kubernetes-install.yml
      when: kubernetes_source is defined

- import_playbook: plays/restore-volumes.yml

- import_playbook: plays/addresses.yml

- name: Repair the token files
  hosts: servers
  tasks:
    # `k3sup_stale_token_files` lists, by host, the files that have another token than the cluster.
    - name: Create the directory of the token file
      file:
        path: "{{ layout.config_dir }}"
        state: directory
      when: inventory_hostname in k3sup_stale_token_files | default({})
    - name: Repair the token files
      copy:
        content: "{{ k3sup_cluster.token }}\n"
        dest: "{{ item }}"
        mode: "0600"
      loop: "{{ (k3sup_stale_token_files | default({})).get(inventory_hostname, []) }}"

- import_playbook: plays/repair.yml

- name: Set up the servers, one at a time
  hosts: "{{ k3sup_repairs.servers | default('servers', true) }}"
  serial: 1
  any_errors_fatal: true
  tasks:
    # The service manager keeps restarting the node. With a partial configuration, it would create a separate cluster or
    # join too early.
    - name: Stop a server that has no cluster data
      service:
        name: "{{ layout.service }}"
        state: stopped
      when: k3sup_bootstrap.action in ['init', 'join', 'rejoin']
    - name: Configure the server
      import_tasks: configure-server.yml
    - name: Create or join the cluster
      when: k3sup_bootstrap.action in ['init', 'join', 'rejoin']
      block:
        - name: Write the token file
          copy:
            content: "{{ k3sup_cluster.token }}\n"
            dest: "{{ layout.token_file }}"
            mode: "0600"
        - name: Write the join configuration
          template:
            src: bootstrap.yaml.j2
            dest: "{{ layout.config_dir }}/config.yaml.d/bootstrap.yaml"
            mode: "0600"
          vars:
            enter: true
        - name: Remove this server's stale member
          member:
            state: absent
            ids: "{{ k3sup_bootstrap.remove }}"
          delegate_to: "{{ k3sup_bootstrap.via }}"
          when: k3sup_bootstrap.remove
        - name: Admit the server
          import_tasks: removed-nodes.yml
          vars:
            list_server: "{{ k3sup_bootstrap.via }}"
            nodes_to_admit: ["{{ inventory_hostname }}"]
          when: k3sup_bootstrap.action != 'init'
        - name: Back up the removed member's data
          import_tasks: set-store-aside.yml
          when: k3sup_bootstrap.action == 'rejoin'

    # A stopped node is started here. A node that was already running with an older binary or configuration is restarted
    # by the handlers.
    - &start_service
      name: Start the service
      service:
        name: "{{ layout.service }}"
        state: started
      register: started
    - &restart
      name: Restart if something changed
      meta: flush_handlers
    # A repair or a killed run may have restarted the node with files that are not committed.
    - &commit
      name: Verify and commit the new files
      node_disruption:
        kind: settings
        restart: false
    - name: Enable the service
      service:
        name: "{{ layout.service }}"
        enabled: true
    # On a new cluster, the next server needs only this one's vote, so Kubernetes starts on all in parallel.
    - name: Ask whether the new server votes
      uri:
        url: "https://{{ k3sup_node.supervisor }}/readyz"
        ca_path: "{{ layout.data_dir }}/server/tls/server-ca-bundle.crt"
        use_proxy: false
      register: k3sup_vote
      failed_when: false
      when:
        - kubernetes_node is defined and not k3sup_ready_servers and not run.past_fence and not ansible_check_mode
        - started.changed and k3sup_bootstrap.action in ['init', 'join']
    - name: Wait until the server is a ready voter
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
        fail_on_crash: true
      when: k3sup_vote.status | default(0) != 200
    # From now on, the data on disk determines membership. If the disk is lost, the server must rejoin and never create
    # a second cluster.
    - name: Write the rejoin configuration
      template:
        src: bootstrap.yaml.j2
        dest: "{{ layout.config_dir }}/config.yaml.d/bootstrap.yaml"
        mode: "0600"
      vars:
        enter: false
  handlers: &restart_handlers
    - name: Schedule a pod check after the restart
      listen: restart the node
      copy:
        content: ""
        dest: "{{ layout.data_dir }}/k3sup-pod-check"
        mode: "0600"
      when: k3sup_node.has_kubelet and k3sup_setting('pod_check') | bool and not run.past_fence
    - name: Restart the node
      listen: restart the node
      node_disruption:
        kind: settings
        serving: "{{ k3sup_node.ready or k3sup_repaired is defined }}"
      when: not started.changed

- import_playbook: plays/virtual-ip.yml

- name: Start Kubernetes on the new servers
  hosts: servers
  tasks:
    - name: Wait for Kubernetes
      import_tasks: await-new-server.yml

- import_playbook: plays/loadbalancers.yml

- name: Set up the agents
  hosts: agents
  serial: "{{ k3sup_rollout.batches_of_up | default(0) }}"
  tasks:
    - name: Continue the repair
      include_tasks: repair-agent-late.yml
      when: k3sup_repair is defined and k3sup_repaired is not defined and not ansible_check_mode
    - name: Configure the agent
      import_tasks: configure-agent.yml
    - name: Request a restart for the servers' new settings
      debug:
        msg: an agent fetches them only when it starts
      changed_when: true
      notify: restart the node
      when: inventory_hostname in k3sup_outdated_agents | default([])
    - *start_service
    - *restart
    - *commit
    - name: Enable the service
      service:
        name: "{{ layout.service }}"
        enabled: true
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
        fail_on_crash: true
  handlers: *restart_handlers

- name: Apply the labels, taints and manifests
  hosts: servers:agents
  vars:
    workload_servers: "{{ servers | selectattr('api') | map(attribute='name') | select('in', ansible_play_hosts + k3sup_ready_servers) | list }}"
  tasks:
    - name: Check that the node is still ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
        fail_on_crash: true
      when: not run.past_fence and not ansible_check_mode
    - name: Install Helm
      include_tasks:
        file: kubernetes-helm.yml
        apply: {tags: [workloads]}
      when: k3sup_helm is defined
      tags: [workloads]
    - name: Apply the inventory's objects
      import_tasks: workloads.yml
      tags: [workloads]
    - name: Finish the maintenance of an earlier run
      import_tasks: maintenance-finish.yml
      when: hooks is defined and hooks is mapping and hooks.after is defined and not run.past_fence and k3sup_joining_hosts is not defined
    # With `cni: none`, nodes stay NotReady until the user has installed a plugin.
    - name: Check the nodes
      when:
        - kubernetes_node is defined and not run.past_fence and not ansible_check_mode and workload_servers | length > 0
        - k3sup_setting('cni') != 'none' or hostvars[groups.servers | first].manifests is defined or hostvars[groups.servers | first].charts is defined
      block:
        # `--skip-tags workloads` skips the same task in workloads.yml. That file keeps it for a user's own copy of site.yml.
        - name: List the nodes that run pods
          set_fact:
            workload_nodes: "{{ [k3sup_node_name] if k3sup_node.has_kubelet else [] }}"
          when: workload_nodes is not defined
        - name: Wait until the nodes are Ready
          kube_nodes:
            nodes: "{{ ansible_play_hosts | map('extract', hostvars, 'workload_nodes') | flatten }}"
            state: ready
          run_once: true
          delegate_to: "{{ workload_servers | first }}"
        # A deleted Node registers again by itself, but possibly only after workloads.yml has set the labels.
        - name: Label the nodes that have registered late
          kube_nodes:
            nodes: "{{ ansible_play_hosts | map('extract', hostvars, 'workload_nodes') | flatten }}"
            state: labelled
          run_once: true
          delegate_to: "{{ workload_servers | first }}"
          tags: [workloads]
        - name: Check that pods can start
          import_tasks: pod-check.yml
          when: k3sup_setting('pod_check') | bool

- import_playbook: plays/required-mounts.yml

- import_playbook: plays/volume-backups.yml
