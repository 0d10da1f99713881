# Upgrades K3s on the host's node. See the top-level upgrade-node.yml.

- name: Look for an unfinished upgrade
  stat:
    path: "{{ layout.binary }}.upgrading"
    get_checksum: false
  register: under_way
- name: Download a release
  import_tasks: k3s/download.yml
  when: k3s_source.url | length > 0
- name: Compare the installed and the new K3s
  copy:
    src: "{{ k3s_source.binary }}"
    dest: "{{ layout.binary }}"
    mode: "0755"
  check_mode: true
  register: own
  when: k3s_source.binary | length > 0
- name: Compare the installed and the downloaded K3s
  copy:
    remote_src: true
    src: "{{ layout.binary }}-{{ k3s_source.version }}"
    dest: "{{ layout.binary }}"
    mode: "0755"
  check_mode: true
  register: given
  when: k3s_source.url | length > 0 and (release.stat.exists or not ansible_check_mode)
- name: Decide whether to upgrade
  set_fact:
    k3s_upgrades: "{{ own.changed or given.changed or under_way.stat.exists or (k3s_source.url | length > 0 and given is skipped) }}"
- name: Wait for a running re-encryption
  import_tasks: k3s/reencryption-wait.yml
  when: role == 'server' and k3s_upgrades
- name: Check quorum without this server
  member:
    state: spare
    node: "{{ inventory_hostname }}"
    timeout: 120
  when: role == 'server' and k3s_upgrades
- name: Check the password file
  import_tasks: k3s/passwd-file.yml
  when: role == 'server' and k3s_upgrades
- name: Transfer leadership
  member:
    state: follower
    node: "{{ inventory_hostname }}"
  when: role == 'server' and k3s_upgrades
- name: Install the new binary
  when: k3s_upgrades
  block:
    - name: Take the node out of service
      import_tasks: maintenance-start.yml
      vars: {maintenance_drains: true}
    # A marker is stale if the node runs well on a binary other than the target: `up` finished that upgrade, or it was
    # abandoned.
    - name: Keep the previous binary
      copy:
        remote_src: true
        src: "{{ layout.binary }}"
        dest: "{{ layout.binary }}.previous"
        mode: "0755"
      when: not under_way.stat.exists or (k3sup_node.ready and (own.changed or given.changed))
    - name: Mark the upgrade as in progress
      file:
        path: "{{ layout.binary }}.upgrading"
        state: touch
        access_time: preserve
        modification_time: preserve
        mode: "0600"
    - name: Copy the new K3s
      copy:
        src: "{{ k3s_source.binary }}"
        dest: "{{ layout.binary }}"
        mode: "0755"
        validate: "%s --version"
      when: k3s_source.binary | length > 0
    - name: Copy the downloaded K3s
      copy:
        remote_src: true
        src: "{{ layout.binary }}-{{ k3s_source.version }}"
        dest: "{{ layout.binary }}"
        mode: "0755"
        validate: "%s --version"
      when: given is not skipped
    - name: Record that the binary is installed
      set_fact:
        binary_installed: true
  # A copy replaces the binary atomically, so there is nothing to roll back.
  rescue:
    - name: Record the failed step
      set_fact:
        upgrade_failure: >-
          the step "{{ ansible_failed_task.name }}" failed on {{ inventory_hostname }}; its K3s was neither replaced nor
          restarted
    - name: Remove this run's upgrade marker
      file:
        path: "{{ layout.binary }}.upgrading"
        state: absent
      when: not under_way.stat.exists
- name: Start the new binary
  when: binary_installed is defined
  block:
    - name: Restart the service
      service:
        name: "{{ layout.service }}"
        state: restarted
        timeout: "{{ k3sup_timeout('upgrade') }}"
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('upgrade') }}"
    - name: Wait until the member has caught up
      member:
        state: caught_up
        node: "{{ inventory_hostname }}"
        timeout: 300
      when: role == 'server'
  rescue:
    - name: Record the failed step
      set_fact:
        upgrade_failure: >-
          {{ inventory_hostname }} did not start with the new K3s (the step "{{ ansible_failed_task.name }}" failed)
        upgrade_left_node_down: true
    - name: Read the new and the previous version
      command:
        argv: ["{{ item }}", --version]
      loop: ["{{ layout.binary }}", "{{ layout.binary }}.previous"]
      register: said
      changed_when: false
      failed_when: false
      when: role == 'server' and datastore_endpoint is not defined
    - name: Check that etcd can be downgraded
      set_fact:
        rollback_refusal: >-
          {{ '' if said is skipped else said.results[0].stdout | default('') | k3s_data_refusal(said.results[1].stdout | default('')) }}
    # etcd cannot start on data written by a newer minor version. The marker stays, so that the next run tries again.
    - name: Record that there is no rollback
      set_fact:
        upgrade_failure: >-
          {{ upgrade_failure }} and cannot be rolled back: {{ rollback_refusal }}. Fix the error in its log, or choose a
          newer release of the same minor version, and run `k3sup-rs up`. Alternatively,
          `k3sup-rs replace {{ inventory_hostname }}` rejoins it with fresh data
      when: rollback_refusal | length > 0
    - name: Roll back
      when: rollback_refusal | length == 0
      block:
        - name: Restore the previous binary
          copy:
            remote_src: true
            src: "{{ layout.binary }}.previous"
            dest: "{{ layout.binary }}"
            mode: "0755"
        - name: Restart with the previous binary
          service:
            name: "{{ layout.service }}"
            state: restarted
            timeout: "{{ k3sup_timeout('rollback') }}"
        - name: Wait until the rolled-back node is ready
          ready:
            timeout: "{{ k3sup_timeout('rollback') }}"
        - name: Remove the upgrade marker
          file:
            path: "{{ layout.binary }}.upgrading"
            state: absent
        - name: Record the rollback
          set_fact:
            upgrade_failure: "{{ upgrade_failure }}; it runs the previous one again"
            upgrade_left_node_down: false
      rescue:
        - name: Record the failed rollback
          set_fact:
            upgrade_failure: >-
              {{ upgrade_failure }}, and the rollback failed at the step "{{ ansible_failed_task.name }}". Fix the cause
              and run the same command again
- name: Mark the upgrade as finished
  file:
    path: "{{ layout.binary }}.upgrading"
    state: absent
  when: binary_installed is defined and upgrade_failure is not defined
- name: Return the node to service, and report a failure
  import_tasks: upgrade-finish.yml
