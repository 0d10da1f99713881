# What `k3sup-rs up` does with `distribution: k3s`: every server and agent of the inventory becomes a ready node of one cluster.
#
# Variables that the run gives each host are those of site.yml, and
#   k3s_config  `config` of the inventory without what the host's role does not have
#   k3s_kept    somebody else installed the K3s that is there: its files stay as they are (k3s/kept.yml)
#   k3s_external    the servers' data is in a datastore outside of them
#   k3s_datastore   the TLS files of an external datastore (on this machine; empty for none)
#   k3s_source  where K3s comes from: binary and images (files on this machine), or url, sums_url, file and version for the host

- name: Firewalls let the nodes reach each other
  hosts: servers:agents
  tasks:
    - name: Firewall
      import_tasks: firewall.yml
      when: openings is defined

- name: Start the servers that have the cluster's data, together
  hosts: servers
  tasks:
    # A host that was installed anew, with its old data disk, has nothing that could be started.
    - name: Is K3s there
      stat:
        path: "{{ item }}"
        get_checksum: false
      loop: ["{{ layout.binary }}", "{{ layout.unit_file }}"]
      register: k3s_there
    - name: Everything but the data
      when: bootstrap.action == 'start' and not (k3s_there.results[0].stat.exists and k3s_there.results[1].stat.exists)
      block:
        - name: K3s for the data that is there
          import_tasks: k3s/install.yml
        - name: Settings for the data that is there
          import_tasks: k3s/server.yml
        - name: Token for the data that is there
          copy:
            content: "{{ cluster.token }}\n"
            dest: "{{ layout.token_file }}"
            mode: "0600"
        - name: Where the others are
          template:
            src: k3s/bootstrap.yaml.j2
            dest: "{{ layout.config_file }}.d/bootstrap.yaml"
            mode: "0600"
          vars:
            enter: false
          when: not k3s_external
    - name: Start
      service:
        name: "{{ layout.service }}"
        state: started
        timeout: "{{ k3s_start_timeout | default(900) }}"
      when: bootstrap.action == 'start'
  handlers:
    - name: It was started with them
      listen: restart the node
      debug:
        msg: nothing to restart

- name: A single server's SQLite becomes the cluster's store
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Migrate
      when: bootstrap.action == 'migrate'
      block:
        - name: Ask it which K3s it is
          command:
            argv: ["{{ layout.binary }}", --version]
          changed_when: false
          check_mode: false
          register: k3s_said
        - name: An old K3s would found an empty cluster
          fail:
            msg: >-
              {{ k3s_said.stdout.splitlines()[0] }} cannot copy SQLite to etcd: with `cluster-init` it founds an empty cluster beside it. Nothing was
              touched. Upgrade this server to K3s 1.22 or later first.
          when: k3s_said.stdout is search('version v1[.](1?[0-9]|2[01])[.]')
        - name: Stop it
          service:
            name: "{{ layout.service }}"
            state: stopped
        - name: Prepare the migration
          block:
            - name: Back up the SQLite database
              command:
                argv:
                  - cp
                  - -a
                  - "{{ layout.data_dir }}/server/db"
                  - "{{ layout.data_dir }}/server/db-sqlite-{{ run.stamp }}"
                creates: "{{ layout.data_dir }}/server/db-sqlite-{{ run.stamp }}"
            - name: Directory of settings
              file:
                path: "{{ layout.config_file }}.d"
                state: directory
                mode: "0755"
            - name: Found the store
              template:
                src: k3s/bootstrap.yaml.j2
                dest: "{{ layout.config_file }}.d/bootstrap.yaml"
                mode: "0600"
              vars:
                enter: true
          rescue:
            - name: Remove this run's backup
              file:
                path: "{{ layout.data_dir }}/server/db-sqlite-{{ run.stamp }}"
                state: absent
            - name: Start it on SQLite again
              service:
                name: "{{ layout.service }}"
                state: started
                timeout: "{{ k3s_start_timeout | default(900) }}"
            - name: The migration failed
              fail:
                msg: the step "{{ ansible_failed_task.name }}" failed on {{ inventory_hostname }}; it runs on SQLite as before
        - name: Start it
          service:
            name: "{{ layout.service }}"
            state: started
            timeout: "{{ k3s_start_timeout | default(900) }}"
        - name: Ready, as a voter
          ready:
            timeout: 300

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
    - name: K3s
      import_tasks: k3s/install.yml
    - name: Encryption of Secrets
      import_tasks: k3s/encryption.yml
      when: k3s_config['secrets-encryption'] | default(false) | bool
    - name: Settings
      import_tasks: k3s/server.yml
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
            src: k3s/bootstrap.yaml.j2
            dest: "{{ layout.config_file }}.d/bootstrap.yaml"
            mode: "0600"
          vars:
            enter: true
          when: not k3s_external
        - name: Flags that would found a cluster, or join elsewhere
          copy:
            content: "{{ k3s_command.text | without_flags(['cluster-init', 'server', 'token', 'token-file']) }}"
            dest: "{{ k3s_command.file }}"
          no_log: true
          when: k3s_kept and not k3s_external
        - name: Remove the member that this server was before its disk was lost
          member:
            state: absent
            ids: "{{ bootstrap.remove }}"
          delegate_to: "{{ bootstrap.via }}"
          when: bootstrap.remove
        - name: Node of the same name
          import_tasks: k3s/forget-password.yml
        - name: Set the removed member's data aside
          command:
            argv:
              - mv
              - "{{ layout.data_dir }}/server/db"
              - "{{ layout.data_dir }}/server/db-removed-{{ run.stamp }}"
            removes: "{{ layout.data_dir }}/server/db"
          when: bootstrap.action == 'rejoin'

    - name: Pod check
      import_tasks: k3s/pod-check-request.yml
    - name: Restart if something changed
      meta: flush_handlers
    # The unit is of the notifying kind: it has started when the server votes and its API answers.
    - name: Service runs now and after a boot
      service:
        name: "{{ layout.service }}"
        state: started
        enabled: true
        timeout: "{{ k3s_start_timeout | default(300) }}"
    - name: Ready, as a voter
      ready:
        timeout: 300
    # From here on the data on disk decides. Should the disk be lost, the server must join, never found a second cluster.
    - name: How to come back
      template:
        src: k3s/bootstrap.yaml.j2
        dest: "{{ layout.config_file }}.d/bootstrap.yaml"
        mode: "0600"
      vars:
        enter: false
      when: not k3s_external and (not k3s_kept or bootstrap.action in ['init', 'join', 'rejoin', 'migrate'])
    - name: Who watches the snapshots
      import_tasks: k3s/snapshot-monitor.yml
  handlers:
    # As k3s/reencryption-wait.yml, but only before a restart: a run with nothing to change does not start K3s's command line.
    - name: Wait for the re-encryption of Secrets
      listen: restart the node
      command:
        argv: ["{{ layout.binary }}", secrets-encrypt, status, --output=json, "--data-dir={{ layout.data_dir }}", "--server=https://{{ node.supervisor }}"]
        removes: "{{ layout.data_dir }}/server/cred/encryption-config.json"
      changed_when: false
      failed_when: false
      register: reencryption
      until: reencryption.stdout | default('') is not search('reencrypt_(active|request)')
      retries: "{{ (reencrypt_timeout | default(3600) | int) // 2 }}"
      delay: 2
      when: bootstrap.action == 'none' and not ansible_check_mode
    - name: Schedule a pod check after the restart
      listen: restart the node
      copy:
        content: ""
        dest: "{{ layout.data_dir }}/k3sup-pod-check"
        mode: "0600"
      when: node.ready and pod_check | default(true) | bool and not run.past_fence
    - name: Restart
      listen: restart the node
      service:
        name: "{{ layout.service }}"
        state: restarted
        timeout: "{{ k3s_start_timeout | default(300) }}"
    - name: Ready again
      listen: restart the node
      ready:
        timeout: 300

- name: S3's keys are in the cluster
  hosts: servers
  tasks:
    - name: S3
      import_tasks: k3s/s3-secret.yml
      when: >-
        snapshot is defined and snapshot.s3 is defined and snapshot.s3.config_secret is defined
        and inventory_hostname == (servers | selectattr('api') | map(attribute='name') | first)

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
      loop: "{{ loadbalancer_ports | default([6443]) }}"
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
    - name: K3s
      import_tasks: k3s/install.yml
    - name: Check the new settings
      import_tasks: k3s/check-settings.yml
    - name: Settings of a K3s that somebody else installed
      when: k3s_kept
      vars:
        k3s_wanted: "{% include 'k3s/agent.yaml.j2' %}"
        k3s_changes: "{{ k3s_wanted | from_yaml | k3s_changes(k3s_settings) }}"
      block:
        - name: What is not so yet
          import_tasks: k3s/kept.yml
    - name: Settings of its own
      when: not k3s_kept
      block:
        - name: Token
          copy:
            content: "{{ cluster.agent_token }}\n"
            dest: "{{ layout.token_file }}"
            mode: "0600"
        - name: Configuration
          template:
            src: k3s/agent.yaml.j2
            dest: "{{ layout.config_file }}"
            mode: "0600"
          notify: restart the node
        - name: Where to register
          template:
            src: k3s/register.yaml.j2
            dest: "{{ layout.config_file }}.d/bootstrap.yaml"
            mode: "0600"
          when: not node.ready or api_endpoint is defined or join_through_loadbalancer | default(false) | bool
          notify: restart the node
    - name: After a restore
      import_tasks: k3s/restore-agent.yml
      when: k3s_after_restore is defined
    - name: Node of the same name
      import_tasks: k3s/forget-password.yml
      when: not node.ready
    - name: Pod check
      import_tasks: k3s/pod-check-request.yml
    - name: Restart if something changed
      meta: flush_handlers
    - name: Service runs now and after a boot
      service:
        name: "{{ layout.service }}"
        state: started
        enabled: true
        timeout: "{{ k3s_start_timeout | default(180) }}"
    - name: Ready
      ready:
        timeout: 300
  handlers:
    - name: Schedule a pod check after the restart
      listen: restart the node
      copy:
        content: ""
        dest: "{{ layout.data_dir }}/k3sup-pod-check"
        mode: "0600"
      when: node.ready and pod_check | default(true) | bool and not run.past_fence
    - name: Restart
      listen: restart the node
      service:
        name: "{{ layout.service }}"
        state: restarted
        timeout: "{{ k3s_start_timeout | default(180) }}"
    - name: Ready again
      listen: restart the node
      ready:
        timeout: 300

# A restore runs this playbook for some hosts at a time, and must finish whatever pods do.
- name: Pods can start
  hosts: servers:agents
  vars:
    pod_check_servers: "{{ servers | selectattr('api') | map(attribute='name') | select('in', ansible_play_hosts + doors) | list }}"
  tasks:
    - name: Pod check
      import_tasks: k3s/pod-check.yml
      when: pod_check | default(true) | bool and not run.past_fence and not ansible_check_mode and pod_check_servers | length > 0
