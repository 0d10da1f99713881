# Upgrades the host's node and its Kubernetes. The marker `…/k3sup-rs.upgrading` exists while the upgrade is in progress.
# During that time, `…/k3sup-rs.previous` is the binary to roll back to, the link `previous` names the Kubernetes
# release to roll back to, and the node may be running either version.

- name: Look for an unfinished upgrade
  stat:
    path: "{{ layout.binary }}.upgrading"
    get_checksum: false
  register: upgrade_marker
- name: Compare the installed binary with this one
  binary:
    path: "{{ layout.binary }}"
  check_mode: true
  register: program_comparison
  when: upgrade_to is not defined
- name: Compare the installed and the given binary
  copy:
    src: "{{ upgrade_to }}"
    dest: "{{ layout.binary }}"
    mode: "0755"
  check_mode: true
  register: file_comparison
  when: upgrade_to is defined
- name: Compare the versions of Kubernetes
  set_fact:
    new_kubernetes: "{{ kubernetes_source is defined and kubernetes_source.version != kubernetes_source.current }}"
- name: Decide whether to upgrade
  set_fact:
    differs: "{{ program_comparison.changed or file_comparison.changed or new_kubernetes }}"
- name: Check quorum without this server
  member:
    state: spare
    node: "{{ inventory_hostname }}"
    timeout: 120
  when: role == 'server' and (differs or upgrade_marker.stat.exists)
- name: Transfer leadership
  member:
    state: follower
    node: "{{ inventory_hostname }}"
  when: role == 'server' and (differs or upgrade_marker.stat.exists)
- name: Install the new binary
  when: differs or upgrade_marker.stat.exists
  block:
    # A new build of the node alone leaves the pods running.
    - name: Take the node out of service
      import_tasks: maintenance-start.yml
      vars: {maintenance_drains: "{{ new_kubernetes }}"}
    # A marker is stale if the node runs well on a binary other than the target: `up` finished that upgrade, or it was
    # abandoned.
    - name: Keep the previous binary
      copy:
        remote_src: true
        src: "{{ layout.binary }}"
        dest: "{{ layout.binary }}.previous"
        mode: "0755"
      when: &keeps_previous not upgrade_marker.stat.exists or (k3sup_node.ready and differs)
    - name: Keep the previous Kubernetes release
      file:
        src: "{{ kubernetes_source.current }}"
        path: "{{ kubernetes_node.releases_dir }}/previous"
        state: link
        force: true
        follow: false
      when: [kubernetes_source is defined, *keeps_previous]
    - name: Mark the upgrade as in progress
      file:
        path: "{{ layout.binary }}.upgrading"
        state: touch
        access_time: preserve
        modification_time: preserve
        mode: "0600"
    - name: Copy this program
      binary:
        path: "{{ layout.binary }}"
      when: upgrade_to is not defined
    - name: Copy the given binary
      copy:
        src: "{{ upgrade_to }}"
        dest: "{{ layout.binary }}"
        mode: "0755"
        validate: "%s version"
      when: upgrade_to is defined
    - name: Select the Kubernetes release
      file:
        src: "{{ kubernetes_source.version }}"
        path: "{{ kubernetes_node.releases_dir }}/current"
        state: link
        force: true
        follow: false
      when: kubernetes_source is defined
    - name: Record that the binary is installed
      set_fact:
        binary_installed: true
  # A copy replaces the binary atomically, so there is nothing to roll back.
  rescue:
    - name: Record the failed step
      set_fact:
        upgrade_failure: >-
          the step "{{ ansible_failed_task.name }}" failed on {{ inventory_hostname }}; its binary was neither replaced
          nor restarted
    - name: Remove this run's upgrade marker
      file:
        path: "{{ layout.binary }}.upgrading"
        state: absent
      when: not upgrade_marker.stat.exists
- name: Restart the node, and roll back if it does not start
  import_tasks: upgrade-restart.yml
- name: Remove the previous Kubernetes release
  file:
    path: "{{ kubernetes_node.releases_dir }}/{{ kubernetes_source.current }}"
    state: absent
  when: new_kubernetes and kubernetes_source.current is string and binary_installed is defined and upgrade_failure is not defined
- name: Return the node to service, and report a failure
  import_tasks: upgrade-finish.yml
