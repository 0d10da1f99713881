# Rolls the node back if it has failed to start with new settings. `k3sup_start` is the result of the last task that
# started the node or waited for it.

- name: Undo the settings that stop the node
  when: not ansible_check_mode and k3sup_start is defined and k3sup_start is failed
  block:
    - name: Roll back
      include_tasks: rollback.yml
      when: k3sup_previous_files | default([]) | length > 0
    - name: Report the rollback
      fail:
        msg: "{{ inventory_hostname }} did not start with the new settings: {{ k3sup_start.msg.rstrip('.') }}. {{ k3sup_rollback }}"
      any_errors_fatal: true
      when: k3sup_rollback is defined
