# Ends the upgrade of the host's node: returns it to service, and then reports `upgrade_failure`.

- name: Finish the upgrade
  vars:
    api_is_down: "{{ upgrade_left_node_down | default(false) and k3sup_api_host | default('') == inventory_hostname }}"
  block:
    - name: Return the node to service
      import_tasks: maintenance-finish.yml
      vars: {maintenance_failed: "{{ upgrade_failure is defined }}"}
      when: not api_is_down
  # A failed uncordon or hook must not hide what happened to the upgrade.
  always:
    # This is the last step because a failure stops the whole batch: the other hosts must have finished by then.
    - name: Report the failed upgrade
      fail:
        msg: >-
          {{ upgrade_failure }}. No further node was upgraded{{ '. No other API server is available, so the node stays
          in maintenance: once it runs, `k3sup-rs upgrade` uncordons it and runs the after hook' if api_is_down else '' }}
      when: upgrade_failure is defined
