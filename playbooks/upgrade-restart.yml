# Only for overrides of upgrade-node.yml, which import it. Starts the binary that they have installed. On failure, rolls back and sets `upgrade_failure`.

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
        fail_on_crash: true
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
          {{ inventory_hostname }} did not start with the new {{ 'K3s' if distribution == 'k3s' else 'binary' }}
          (the step "{{ ansible_failed_task.name }}" failed)
        upgrade_left_node_down: true
    - name: Read the new and the previous version
      command:
        argv: ["{{ item }}", --version]
      loop: ["{{ layout.binary }}", "{{ layout.binary }}.previous"]
      register: version_outputs
      changed_when: false
      failed_when: false
      when: distribution == 'k3s' and role == 'server' and datastore_endpoint is not defined
    - name: Check that etcd can be downgraded
      set_fact:
        rollback_refusal: >-
          {{ '' if version_outputs is skipped else version_outputs.results[0].stdout | default('') | k3s_data_refusal(version_outputs.results[1].stdout | default('')) }}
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
        - name: Select the previous Kubernetes release
          command:
            argv: [/bin/sh, -c, 'ln -sfn "$(readlink previous)" current']
            chdir: "{{ kubernetes_node.releases_dir }}"
          when: kubernetes_source is defined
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
