# Repairs the nodes that have been set up but do not work, before `up` touches those that do.
#
# `k3sup_repairs` has these nodes in order (hosts), the sizes of their batches, and the order in which to set up the
# servers afterwards (servers). Each such node has `k3sup_repair`:
#   reason         why it is not ready
#   outage         stopped, crashing or frozen; none if it may still serve
#   only_waits     whether it only lacks quorum
#   grace          the seconds in which it may recover before it gets its files
#   patience       the further seconds before it is restarted although no file has changed
#   keeps_release  whether its binary stays, so that nodes are upgraded in the usual order
#   is_retried     whether the later plays may still repair it if this fails

- name: Repair the broken nodes
  hosts: &broken_nodes "{{ k3sup_repairs.hosts | default('all:!all', true) }}"
  serial: "{{ k3sup_repairs.batches | default(0, true) }}"
  vars:
    k3sup_broken: "{{ k3sup_repairs.hosts | map('extract', hostvars) | list }}"
    k3sup_failed_servers: "{{ k3sup_broken | selectattr('k3sup_repair_failure', 'defined') | selectattr('role', 'eq', 'server') | list }}"
  tasks:
    - name: Report the broken node
      debug:
        msg: "the node is not ready: {{ k3sup_repair.reason }}"
      when: ansible_check_mode
    - name: Repair the node
      debug:
        msg: the node will not recover by itself
      changed_when: true
      when: ansible_check_mode and k3sup_repair.grace == 0
    # A failure is reported by the last play, so that the other nodes are still repaired.
    - name: Try to repair the node
      block:
        - name: Repair the node
          include_tasks: repair-node.yml
          when:
            - not ansible_check_mode
            - k3sup_broken | selectattr('k3sup_rolls_back', 'defined') | list | length == 0
            - k3sup_failed_servers | length == 0 or (role == 'agent' and k3sup_ready_servers | length > 0)
      rescue:
        - name: Record the failure
          set_fact:
            k3sup_repair_failure: "{{ (ansible_failed_result.msg | default(ansible_failed_task.name)).rstrip('.') }}"
        - name: Schedule a rollback
          set_fact:
            k3sup_rolls_back: true
          when: k3sup_previous_files | default([]) | length > 0
        - name: Restore the previous files
          include_tasks: rollback-files.yml
          when: k3sup_rolls_back is defined
        # The service manager keeps trying, and servers that need each other for quorum return in parallel.
        - name: Leave the service started
          service:
            name: "{{ layout.service }}"
            state: started
            timeout: 10
          failed_when: false
          changed_when: false
        - name: Let the node read its previous files
          ready:
            timeout: 60
            fail_on_crash: true
          failed_when: false
          when: k3sup_rolls_back is defined
    - name: Leave pending restarts to the later plays
      meta: end_host
  handlers:
    - name: Restart the broken node
      listen: restart the node
      node_disruption:
        kind: repair
        serving: "{{ k3sup_node.ready and hooks is defined }}"
      register: k3sup_repair_restart

- name: Roll back the failed repairs
  hosts: *broken_nodes
  serial: 1
  tasks:
    - name: Roll back
      node_disruption:
        kind: rollback
      register: k3sup_rollback_result
      when: k3sup_rolls_back is defined
    - name: Record the rollback
      set_fact:
        k3sup_repaired: true
        k3sup_rollback: "{{ k3sup_rollback_result.summary }}"
      when: k3sup_rollback_result.rolled_back | default(false)

- name: Check the repairs
  hosts: "{{ 'servers:agents' if k3sup_repairs.hosts | default([]) else 'all:!all' }}"
  vars:
    k3sup_repair_message: >-
      {{ inventory_hostname }} could not be repaired{{ ' or rolled back' if k3sup_rolls_back is defined else '' }}:
      {{ k3sup_repair_failure }}
    k3sup_has_failed: "{{ k3sup_repair_failure is defined and not k3sup_repair.is_retried }}"
  tasks:
    - name: Report the rollback
      fail:
        msg: "{{ inventory_hostname }} did not start with the new settings: {{ k3sup_repair_failure }}. {{ k3sup_rollback }}"
      any_errors_fatal: true
      when: k3sup_rolls_back is defined and k3sup_repaired is defined and not k3sup_repair.keeps_release
    # `replace` and `remove` must be able to finish, and a lost agent endangers no other node.
    - name: Report a server that is still broken
      fail:
        msg: >-
          {{ k3sup_repair_message }}. No working node was changed. Run `k3sup-rs doctor` for advice, or continue without it
          with `--limit '!{{ inventory_hostname }}'`
      any_errors_fatal: true
      when: k3sup_has_failed and role == 'server' and k3sup_joining_hosts is not defined
    - name: Report a node that is still broken
      fail:
        msg: "{{ k3sup_repair_message }}. Run `k3sup-rs doctor` for advice"
      when: k3sup_has_failed

# If the API was down at the start, plays/restore-volumes.yml did not know the volumes of a reinstalled host.
- name: Restore the volumes after the repairs
  hosts: "{{ k3sup_late_volume_hosts | default('all:!all', true) }}"
  tasks:
    - name: Restore the missing files
      include_tasks: volumes/restore.yml
