# Installs the binary that k3s/upgrade-node.yml has found to be new.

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
