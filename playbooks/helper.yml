# Installs this program for services that run without the control node. The node's own binary may be K3s, or an older release.

- name: Prepare the directory of the helper
  import_tasks: bin-directory.yml
- name: Install the helper
  binary:
    path: "{{ layout.bin_dir }}/k3sup-helper"
