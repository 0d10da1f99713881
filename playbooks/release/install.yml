# Installs the new binary of the built-in node, and selects its Kubernetes release.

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
