# Prepares the host's node for a disruption: runs the `before` hook, records the node's workloads and, if
# `maintenance_drains` is true, drains it. Callers import maintenance-finish.yml afterwards, also on failure.

- name: Run the hooks
  when: hooks is defined and hooks is mapping and role != 'loadbalancer'
  block:
    # Otherwise the mistake would show only when the `before` hook has to be undone.
    - name: Check the syntax of the after hook
      command:
        argv: [sh, -n]
        stdin: "{{ hooks.after }}"
      changed_when: false
      check_mode: false
      when: hooks.after is defined and k3sup_setting('hooks.run_on') == 'node'
    - name: Check the syntax of the after hook on the control node
      command:
        argv: [sh, -n]
        stdin: "{{ hooks.after }}"
      changed_when: false
      check_mode: false
      delegate_to: localhost
      become: false
      when: hooks.after is defined and k3sup_setting('hooks.run_on') == 'control'
    # The marker outlives a killed run, so that the next run still undoes what the `before` hook did.
    - name: Schedule the after hook
      copy:
        content: ""
        dest: "{{ layout.data_dir }}/k3sup-after-hook"
        mode: "0600"
      when: hooks.after is defined
    - name: Run the before hook
      import_tasks: hook.yml
      vars: {hook_name: before, hook_command: "{{ hooks.before }}"}
      when: hooks.before is defined
- name: Drain the node
  kube_maintenance:
    node: "{{ k3sup_node_name }}"
    state: started
    timeout: "{{ drain_timeout | default(omit) }}"
    selector: "{{ drain_selector | default(omit) }}"
    force: "{{ drain_force | default(omit) }}"
    grace_period: "{{ drain_grace_period | default(omit) }}"
    ready_timeout: "{{ drain_ready_timeout | default(omit) }}"
  delegate_to: "{{ k3sup_api_host }}"
  when: k3sup_node.has_kubelet and maintenance_drains | default(false) and k3sup_setting('drain') | bool
# The runner's own wait for the workloads comes after the hook.
- name: Record the node's workloads
  kube_maintenance:
    node: "{{ k3sup_node_name }}"
    state: started
    drain: false
  delegate_to: "{{ k3sup_api_host }}"
  when: >-
    k3sup_node.has_kubelet and k3sup_api_servers | length > 0
    and (not run.verifies_nodes or (hooks is defined and hooks is mapping and hooks.after is defined))
    and not (maintenance_drains | default(false) and k3sup_setting('drain') | bool)
