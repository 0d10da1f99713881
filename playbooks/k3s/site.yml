# Implements `k3sup-rs up` for `distribution: k3s`: makes every server and agent in the inventory a ready node of one
# cluster.
#
# Each host gets the variables listed in the top-level site.yml, and these:
#   k3s_config      the inventory's `config`, without the settings that do not apply to the host's role
#   k3sup_network   defaults for `k3s_config` on a host with several networks, such as flannel-iface
#   k3s_adopted     whether another tool installed K3s, so its files are preserved (k3s/configure-adopted.yml)
#   k3s_external    whether the servers use an external datastore
#   k3s_datastore   the TLS files of the external datastore (paths on the control node; empty if unset)
#   k3s_source      the source of K3s: binary and images (files on the control node), or url, sums_url, file and
#                   version for a download by the host

- name: Check the inventory against the cluster
  hosts: servers:agents
  any_errors_fatal: true
  tasks:
    - name: Validate the manifests
      import_tasks: manifests-check.yml
    - name: Validate the paths in the settings
      include_tasks: kubernetes-check-files.yml
      when: config is defined and k3sup_node.ready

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

# `k3sup_stale_token_files` lists, by host, the files that have another token than the cluster. K3s cannot start with such a
# token. The CA hash is left out, because a rotation of the CAs may be unfinished.
- name: Repair the token files
  hosts: servers:agents
  tasks:
    - name: Create the directory of the token file
      file:
        path: "{{ layout.config_dir }}"
        state: directory
      when: inventory_hostname in k3sup_stale_token_files | default({})
    - name: Replace the wrong token
      copy:
        content: "{{ (k3sup_cluster.token if role == 'server' else k3sup_cluster.agent_token) | k3sup.token_secret }}\n"
        dest: "{{ layout.token_file }}"
        mode: "0600"
      when: layout.token_file in (k3sup_stale_token_files | default({})).get(inventory_hostname, []) and not run.past_fence

- import_playbook: plays/restore-volumes.yml

- import_playbook: plays/addresses.yml

- name: Check the password files
  hosts: servers
  tasks:
    - name: Check the password file
      import_tasks: k3s/passwd-file.yml
    - name: Record the password file
      set_fact:
        passwd_before: "{{ passwd_files.results[0].stat }}"

- import_playbook: plays/repair.yml

- name: Migrate a single server from SQLite to etcd
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Migrate the datastore
      when: k3sup_bootstrap.action == 'migrate'
      block:
        - name: Read the K3s version
          command:
            argv: ["{{ layout.binary }}", --version]
          changed_when: false
          check_mode: false
          register: k3s_version_output
        - name: Refuse a K3s that cannot migrate SQLite
          fail:
            msg: >-
              {{ k3s_version_output.stdout.splitlines()[0] }} cannot copy SQLite to etcd: with `cluster-init` it creates an empty
              cluster instead. Nothing was changed. Upgrade this server to K3s 1.22 or later first.
          when: not k3s_version_output.stdout | k3sup.k3s_supports('sqlite_migration')
        - name: Restart the server with etcd
          node_disruption:
            kind: offline
            apply: k3s/migrate-sqlite.yml

# These servers exit while the only etcd server restarts, and start again only with its value of each setting that must
# match (k3s pkg/cluster/bootstrap.go, `compareConfig`). A rollback restores their files together with that server's.
- name: Write the settings on the servers without etcd
  hosts: "{{ k3sup_dependent_servers | default('all:!all', true) }}"
  any_errors_fatal: true
  tasks:
    - name: Check the encryption of Secrets
      import_tasks: k3s/encryption.yml
    - name: Write the configuration
      import_tasks: k3s/server-config.yml
    - name: Leave the restart to the next play
      meta: end_host
  handlers:
    - name: Defer the restart
      listen: restart the node
      debug:
        msg: the restart follows that of the etcd server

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
    - name: Install and configure the server
      import_tasks: k3s/configure-server.yml
    - name: Request the deferred restart
      debug:
        msg: the settings were written before the etcd server restarted
      changed_when: true
      notify: restart the node
      when: inventory_hostname in k3sup_dependent_servers | default([])
    - name: Create or join the cluster
      when: k3sup_bootstrap.action in ['init', 'join', 'rejoin']
      block:
        - name: Let an adopted server start without its data
          file:
            path: "{{ layout.unit_file }}.d/k3sup-needs-data.conf"
            state: absent
          register: k3sup_data_check_removal
          when: k3s_adopted
        - name: Reload the service manager
          service:
            daemon_reload: true
          when: k3sup_data_check_removal.changed
        - name: Write the token file
          copy:
            content: "{{ k3sup_cluster.token }}\n"
            dest: "{{ layout.token_file }}"
            mode: "0600"
        - name: Write the join configuration
          template:
            src: k3s/bootstrap.yaml.j2
            dest: "{{ layout.config_file }}.d/bootstrap.yaml"
            mode: "0600"
          vars:
            enter: true
          when: not k3s_external
        - name: Remove conflicting bootstrap flags
          copy:
            content: "{{ k3s_command.text | without_flags(['cluster-init', 'server', 'token', 'token-file']) }}"
            dest: "{{ k3s_command.file }}"
          no_log: true
          when: k3s_adopted and not k3s_external
        - name: Prepare etcd for the join
          delegate_to: "{{ k3sup_bootstrap.via | default(inventory_hostname, true) }}"
          vars:
            # A server that was stopped, or in an election, when the run started has not listed the members.
            via_was_unavailable: >-
              {{ hostvars[k3sup_bootstrap.via | default(inventory_hostname, true)].k3sup_bootstrap.action == 'start'
              and inventory_hostname in servers | selectattr('store') | map(attribute='name') | list }}
          when: not k3s_external
          block:
            - name: Wait until an existing server responds
              member:
                state: voter
                node: "{{ k3sup_bootstrap.via }}"
              when: via_was_unavailable and not ansible_check_mode
            - name: Remove this server's stale member
              member:
                state: absent
                node: "{{ inventory_hostname }}"
              when: k3sup_bootstrap.remove | length > 0 or via_was_unavailable
        - name: Remove a stale node password
          import_tasks: k3s/delete-node-password.yml
        - name: Back up the removed member's data
          import_tasks: set-store-aside.yml
          when: k3sup_bootstrap.action == 'rejoin'

    - name: Request a pod check
      import_tasks: pod-check-request.yml
    - &restart
      name: Restart if something changed
      meta: flush_handlers
    # A repair or a killed run may have restarted the node with files that are not committed.
    - &commit
      name: Verify and commit the new files
      node_disruption:
        kind: settings
        restart: false
    # The unit has `Type=notify`: it counts as started once the server is a voter and its API responds.
    - name: Start and enable the service
      service:
        name: "{{ layout.service }}"
        state: started
        enabled: true
        timeout: "{{ k3sup_timeout('start') }}"
    # The manifests may hold the CNI plugin, without which no node becomes Ready.
    - name: Start the manifests
      kube_manifests:
        state: infrastructure
      when: k3sup_node.has_api and not k3sup_node.ready and not run.past_fence and not ansible_check_mode
    - name: Wait until the server is a ready voter
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
        fail_on_crash: true
    # From now on, the data on disk determines membership. If the disk is lost, the server must rejoin and never create
    # a second cluster.
    - name: Write the rejoin configuration
      template:
        src: k3s/bootstrap.yaml.j2
        dest: "{{ layout.config_file }}.d/bootstrap.yaml"
        mode: "0600"
      vars:
        enter: false
      when: not k3s_external and (not k3s_adopted or k3sup_bootstrap.action in ['init', 'join', 'rejoin', 'migrate'])
    - name: Require the data of an adopted server
      import_tasks: k3s/require-data.yml
      when: k3s_adopted and not k3s_external and ansible_facts.service_mgr != 'openrc'
    # The start may have changed the file, also for a setting that is not in the inventory.
    - name: Check the password file
      import_tasks: k3s/passwd-file.yml
      when: not ansible_check_mode
    - name: Save changed bootstrap data
      import_tasks: k3s/bootstrap-save.yml
    - name: Configure the snapshot monitor
      import_tasks: k3s/snapshot-monitor.yml
  handlers: &restart_handlers
    - name: Schedule a pod check after the restart
      listen: restart the node
      copy:
        content: ""
        dest: "{{ layout.data_dir }}/k3sup-pod-check"
        mode: "0600"
      when: k3sup_node.ready and k3sup_setting('pod_check') | bool and not run.past_fence
    - name: Restart the node
      listen: restart the node
      node_disruption:
        kind: settings
        drain: "{{ k3sup_new_release is defined }}"
        serving: "{{ k3sup_node.ready or k3sup_repaired is defined }}"

- name: Store the S3 credentials in the cluster
  hosts: servers
  tasks:
    - name: Update the S3 Secret
      import_tasks: k3s/s3-secret.yml
      when: >-
        snapshot is defined and snapshot.s3 is defined and snapshot.s3.config_secret is defined
        and inventory_hostname == (servers | selectattr('api') | map(attribute='name') | first)

- import_playbook: plays/virtual-ip.yml

- import_playbook: plays/loadbalancers.yml

- name: Set up the agents
  hosts: agents
  serial: "{{ k3sup_rollout.batches_of_up | default(0) }}"
  tasks:
    - name: Continue the repair
      include_tasks: repair-agent-late.yml
      when: k3sup_repair is defined and k3sup_repaired is not defined and not ansible_check_mode
    - name: Install and configure the agent
      import_tasks: k3s/configure-agent.yml
    - name: Request a restart for the servers' new settings
      debug:
        msg: an agent fetches them only when it starts
      changed_when: true
      notify: restart the node
      when: inventory_hostname in k3sup_outdated_agents | default([])
    - name: Update the agent after a restore
      import_tasks: k3s/restore-agent.yml
      when: k3s_after_restore is defined
    - name: Request a pod check
      import_tasks: pod-check-request.yml
    - *restart
    - *commit
    - name: Start and enable the service
      service:
        name: "{{ layout.service }}"
        state: started
        enabled: true
        timeout: "{{ k3sup_timeout('join_agent') }}"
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
    - name: Apply the inventory's objects
      import_tasks: workloads.yml
      tags: [workloads]
    - name: Finish the maintenance of an earlier run
      import_tasks: maintenance-finish.yml
      when: hooks is defined and hooks is mapping and hooks.after is defined and not run.past_fence and k3sup_joining_hosts is not defined
    # A restore runs this playbook on a few hosts at a time, and must finish even if pods cannot start.
    - name: Check that pods can start
      import_tasks: pod-check.yml
      when: k3sup_setting('pod_check') | bool and not run.past_fence and not ansible_check_mode and workload_servers | length > 0

- import_playbook: plays/required-mounts.yml

- import_playbook: plays/volume-backups.yml
