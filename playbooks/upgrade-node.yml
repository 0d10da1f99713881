# Upgrades the host's node and its Kubernetes.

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
- name: Upgrade the node
  node_disruption:
    kind: release
    apply: release/install.yml
    # A new build of the node alone leaves the pods running.
    drain: "{{ new_kubernetes }}"
    restart: "{{ differs or upgrade_marker.stat.exists }}"
