# Installs this program for services that run without the control node. The node's own binary may be K3s, or an older release.

- name: Create the directory of the helper
  file:
    path: "{{ layout.bin_dir }}"
    state: directory
- name: Install the helper
  binary:
    path: "{{ layout.bin_dir }}/k3sup-helper"
