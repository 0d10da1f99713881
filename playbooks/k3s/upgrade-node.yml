# Upgrades K3s on the host's node. See the top-level upgrade-node.yml.

- name: Look for an unfinished upgrade
  stat:
    path: "{{ layout.binary }}.upgrading"
    get_checksum: false
  register: upgrade_marker
- name: Download a release
  import_tasks: k3s/download.yml
  when: k3s_source.url | length > 0
- name: Compare the installed and the new K3s
  copy:
    src: "{{ k3s_source.binary }}"
    dest: "{{ layout.binary }}"
    mode: "0755"
  check_mode: true
  register: file_comparison
  when: k3s_source.binary | length > 0
- name: Compare the installed and the downloaded K3s
  copy:
    remote_src: true
    src: "{{ layout.binary }}-{{ k3s_source.version }}"
    dest: "{{ layout.binary }}"
    mode: "0755"
  check_mode: true
  register: download_comparison
  when: k3s_source.url | length > 0 and (release.stat.exists or not ansible_check_mode)
- name: Decide whether to upgrade
  set_fact:
    k3s_upgrades: "{{ file_comparison.changed or download_comparison.changed or upgrade_marker.stat.exists or (k3s_source.url | length > 0 and download_comparison is skipped) }}"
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
      when: not upgrade_marker.stat.exists or (k3sup_node.ready and (file_comparison.changed or download_comparison.changed))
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
      when: download_comparison is not skipped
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
      when: not upgrade_marker.stat.exists
- name: Restart the node, and roll back if it does not start
  import_tasks: upgrade-restart.yml
- name: Return the node to service, and report a failure
  import_tasks: upgrade-finish.yml
