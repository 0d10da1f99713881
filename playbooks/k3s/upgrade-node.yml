# Upgrades K3s on the host's node.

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
    differs: "{{ file_comparison.changed or download_comparison.changed }}"
- name: Upgrade the node
  node_disruption:
    kind: release
    apply: k3s/release-install.yml
    drain: true
    restart: "{{ differs or upgrade_marker.stat.exists or (k3s_source.url | length > 0 and download_comparison is skipped) }}"
