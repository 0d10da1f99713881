# Configures an adopted K3s, that is, one that k3sup-rs did not install. Its unit, flags and files are preserved.
# Inventory settings that differ from them go into a drop-in file that K3s reads last. A conflicting flag would take
# precedence over that file, so it is removed from the command line.

- name: Create the drop-in directory
  file:
    path: "{{ layout.config_file }}.d"
    state: directory
    mode: "0755"
  when: k3s_changes | length > 0
- name: Write the setting overrides
  copy:
    content: "# Written by k3sup-rs: what the inventory says and the files of this K3s do not.\n{{ k3s_changes | to_config_yaml }}"
    dest: "{{ layout.config_file }}.d/zz-k3sup-rs.yaml"
    mode: "0600"
  when: k3s_changes | length > 0
  notify: restart the node
- name: Remove unused setting overrides
  file:
    path: "{{ layout.config_file }}.d/zz-k3sup-rs.yaml"
    state: absent
  when: k3s_changes | length == 0
  notify: restart the node
- name: Remove conflicting command-line flags
  copy:
    content: "{{ k3s_command.text | without_flags(k3s_changes | list) }}"
    dest: "{{ k3s_command.file }}"
  when: k3s_changes | list | intersect(k3s_command.flags) | length > 0
  notify: restart the node
- name: Write the service environment
  copy:
    content: "{{ k3s_environment.text | with_environment(k3s_env) }}"
    dest: "{{ k3s_environment.file }}"
  no_log: true
  when: k3s_env is defined
  notify: restart the node
