# Returns the host's node to service after maintenance-start.yml, in this run or in one that was killed. An operator's
# cordon stays. If `maintenance_failed` is true, this does not wait for the workloads. Neither does it if
# `maintenance_awaited` is true, because the runner then waits for them itself.

- name: Return the node to service
  when: k3sup_node.has_kubelet and k3sup_api_servers | length > 0
  block:
    # Earlier releases of k3sup-rs recorded their cordon on the host.
    - name: Look for a cordon of an earlier release
      stat:
        path: "{{ layout.data_dir }}/agent/k3sup-cordoned"
        get_checksum: false
      register: old_cordon
    - name: Uncordon the node and wait for its workloads
      kube_maintenance:
        node: "{{ k3sup_node_name }}"
        state: finished
        uncordon: "{{ old_cordon.stat.exists }}"
        wait: "{{ not maintenance_failed | default(false) }}"
        ready_timeout: "{{ 0 if run.keeps_changes or maintenance_awaited | default(false) else drain_ready_timeout | default(omit) }}"
      delegate_to: "{{ k3sup_api_host }}"
      # The verification that follows rolls new files back.
      ignore_errors: "{{ k3sup_previous_files | default([]) | length > 0 }}"
    - name: Remove the record of that cordon
      file:
        path: "{{ layout.data_dir }}/agent/k3sup-cordoned"
        state: absent
      when: old_cordon.stat.exists
- name: Run the hooks
  when: hooks is defined and hooks is mapping and hooks.after is defined and role != 'loadbalancer'
  block:
    - name: Look for a scheduled after hook
      stat:
        path: "{{ layout.data_dir }}/k3sup-after-hook"
        get_checksum: false
      register: after_hook
    - name: Run the after hook
      import_tasks: hook.yml
      vars: {hook_name: after, hook_command: "{{ hooks.after }}"}
      when: after_hook.stat.exists
    - name: Finish the after hook
      file:
        path: "{{ layout.data_dir }}/k3sup-after-hook"
        state: absent
