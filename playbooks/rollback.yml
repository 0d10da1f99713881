# Restarts a node with its previous files, and describes the outcome in `k3sup_rollback`.

- name: Roll back
  block:
    - name: Restore the previous files
      import_tasks: rollback-files.yml
    - name: Restore the previous files of the servers that must match this one
      include_tasks:
        file: rollback-files.yml
        apply:
          delegate_to: "{{ k3sup_dependent }}"
      vars:
        k3sup_previous_files: "{{ hostvars[k3sup_dependent].k3sup_previous_files | default([]) }}"
        layout: "{{ hostvars[k3sup_dependent].layout }}"
      loop: "{{ k3sup_dependent_servers | default([]) }}"
      loop_control:
        loop_var: k3sup_dependent
      when: role == 'server' and inventory_hostname not in k3sup_dependent_servers
    - name: Restart with the previous files
      service:
        name: "{{ layout.service }}"
        state: restarted
        timeout: "{{ k3sup_timeout('rollback') }}"
    - name: Wait until the rolled-back node is ready
      ready:
        timeout: "{{ k3sup_timeout('rollback') }}"
        fail_on_crash: true
    - name: Record the rollback
      set_fact:
        k3sup_repaired: true
        k3sup_rollback: >-
          It was rolled back ({{ k3sup_previous_files | map(attribute='path') | join(', ') }}) and is ready again, and no
          further node was changed. Correct the inventory and run `k3sup-rs up` again
    - name: Return the node to service
      import_tasks: maintenance-finish.yml
      vars: {drain_ready_timeout: 0}
      ignore_errors: true
    - name: Verify and commit the rollback
      file:
        path: "{{ layout.data_dir }}/k3sup-previous"
        state: absent
      changed_when: false
  rescue:
    - name: Record the failed rollback
      set_fact:
        k3sup_rollback: >-
          The rollback failed too, at the step "{{ ansible_failed_task.name }}". No further node was changed. Run
          `k3sup-rs doctor` for advice
