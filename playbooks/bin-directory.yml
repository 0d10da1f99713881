# Minimal systems have no /usr/local/bin. An existing directory keeps its mode.

- name: Create the binary directory
  file:
    path: "{{ layout.bin_dir }}"
    state: directory
