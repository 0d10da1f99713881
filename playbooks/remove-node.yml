# Stops a node and removes everything that site.yml put on the host.

- name: Prepare the stop of the containers
  import_tasks: record-stop-requests.yml
- name: Stop the service
  service:
    name: "{{ layout.service }}"
    state: stopped
    enabled: false
- name: Remove the files that support the node
  import_tasks: remove-host-support.yml
- name: End the volume backups
  import_tasks: volumes/uninstall.yml
- name: Check whether the node has run pods
  stat:
    path: "{{ layout.bin_dir }}/k3sup-killall.sh"
    get_checksum: false
  register: killall_script
- name: Stop the pods
  import_tasks: stop-pods.yml
- name: Remove the state of the kubelet and the pod network
  command:
    argv: [sh, -s]
    stdin: |
      {% include 'remove-tree.sh.j2' %}
      remove_kubelet_state
      remove_entries "$root/etc/cni/net.d" 10-k3sup.conflist
      for file in "$root"/etc/cni/net.d/*; do
          [ ! -e "$file" ] || echo "kept $file, which another program wrote"
      done
      exit "$failed"
    timeout: 1800
  register: kubelet_removal
  when: killall_script.stat.exists
- name: Remove the node's directories
  command:
    argv: "{{ ['sh', '-s', item.path] + item.entries }}"
    expand_argument_vars: false
    removes: "{{ item.path }}"
    timeout: 1800
    stdin: |
      {% include 'remove-tree.sh.j2' %}
      remove_directory "$@"
      exit "$failed"
  # If the path is a link, only these entries of its target are removed.
  loop:
    - path: "{{ layout.data_dir }}"
      entries: >-
        {{ ['server', 'agent', 'agent-removed-*', 'kubernetes', 'addons.json', 'node-password', 'node-args.json', 'k3sup-pod-check', 'k3sup-after-hook']
        + ([] if k3sup_kept_paths is defined else ['storage/pvc-*']) }}
    - path: "{{ layout.config_dir }}"
      entries: [config.yaml, config.yaml.d, token, agent-token, k3sup.yaml, registries.yaml]
    - path: "{{ layout.bin_dir | dirname }}/lib/k3sup"
      entries: [kubernetes]
  loop_control:
    label: "{{ item.path }}"
  register: removal
- name: Report what was removed and kept
  debug:
    msg: "{{ k3sup_report | join('; ') }}"
  vars:
    k3sup_report: >-
      {{ ([kubelet_removal] + removal.results) | selectattr('stdout_lines', 'defined') | map(attribute='stdout_lines')
      | flatten | select('match', 'removed |kept ') | unique | sort }}
  when: k3sup_report | length > 0
- name: Look for kubectl
  stat:
    path: "{{ layout.bin_dir }}/kubectl"
    get_checksum: false
  register: k3sup_kubectl
- name: Remove the link to the node's kubectl
  file:
    path: "{{ layout.bin_dir }}/kubectl"
    state: absent
  when: k3sup_kubectl.stat.lnk_target | default('') == layout.bin_dir | dirname ~ '/lib/k3sup/kubernetes/kubectl'
- name: Remove the log rotation
  file:
    path: "/etc/logrotate.d/{{ layout.service }}"
    state: absent
  when: ansible_facts.service_mgr == 'openrc'
- name: Remove the service's drop-in
  command:
    argv: [sh, -s, "{{ layout.unit_file }}.d"]
    expand_argument_vars: false
    removes: "{{ layout.unit_file }}.d/k3sup-restarts.conf"
    stdin: |
      {% include 'remove-tree.sh.j2' %}
      remove_entries "$1" k3sup-mounts.conf k3sup-mounts.sh k3sup-restarts.conf
      exit "$failed"
- name: Remove the node's files
  file:
    path: "{{ item }}"
    state: absent
  loop:
    - "{{ layout.unit_file }}"
    - "{{ layout.env_file }}"
    - "{{ layout.bin_dir }}/k3sup-killall.sh"
  notify: units are gone
- name: Find out whose program the node has run
  stat:
    path: "{{ item }}"
    get_checksum: false
  loop: ["{{ layout.binary }}", "{{ ansible_facts.lab_root or '' }}/var/lib/k3sup-rs/own-program"]
  register: k3sup_program
- name: Remove the program, unless it is the user's copy
  file:
    path: "{{ layout.binary }}"
    state: absent
  vars:
    k3sup_file: "{{ k3sup_program.results[0].stat }}"
  when:
    - k3sup_file.exists and not k3sup_program.results[1].stat.exists
    - "[k3sup_file.dev, k3sup_file.inode, k3sup_file.mtime | int] != run.program"
