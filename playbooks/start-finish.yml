# Rolls the node back if it has failed to start with new settings, or if they do harm. `k3sup_start` is the result of the
# last task that started, awaited or verified the node. After harm, its field `committed` lists the nodes before this one.

- name: Undo the new settings
  when: not ansible_check_mode and k3sup_start is defined and k3sup_start is failed
  block:
    - name: Roll back
      include_tasks: rollback.yml
      when: k3sup_previous_files | default([]) | length > 0
    - name: Report the rollback
      fail:
        msg: >-
          {{ inventory_hostname }} {{ 'was harmed by' if k3sup_start.committed is defined else 'did not start with' }} the
          new settings: {{ k3sup_start.msg.rstrip('.') }}. {{ k3sup_rollback }}{{ '; until then, the new settings stay on '
          ~ k3sup_start.committed | join(', ') if k3sup_start.committed | default([]) else '' }}
      any_errors_fatal: true
      when: k3sup_rollback is defined
