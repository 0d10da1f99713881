# Restores what release/keep-previous.yml has kept.

- name: Restore the previous binary
  copy:
    remote_src: true
    src: "{{ layout.binary }}.previous"
    dest: "{{ layout.binary }}"
    mode: "0755"
- name: Select the previous Kubernetes release
  command:
    argv: [/bin/sh, -c, 'ln -sfn "$(readlink previous)" current']
    chdir: "{{ kubernetes_node.releases_dir }}"
  when: kubernetes_source is defined
