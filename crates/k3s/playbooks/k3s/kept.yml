# A K3s that somebody else installed: its unit, its flags and its files stay as they are. What the inventory says and is not so yet goes into a
# file beside them, which K3s reads last. A flag that says otherwise would win, so it is taken off the command line.

- name: Directory of settings
  file:
    path: "{{ layout.config_file }}.d"
    state: directory
    mode: "0755"
  when: k3s_changes | length > 0
- name: Settings that are not so yet
  copy:
    content: "# Written by k3sup-rs: what the inventory says and the files of this K3s do not.\n{{ k3s_changes | to_nice_yaml }}"
    dest: "{{ layout.config_file }}.d/zz-k3sup-rs.yaml"
    mode: "0600"
  when: k3s_changes | length > 0
  notify: restart the node
- name: No such settings
  file:
    path: "{{ layout.config_file }}.d/zz-k3sup-rs.yaml"
    state: absent
  when: k3s_changes | length == 0
  notify: restart the node
- name: Command line without what they say otherwise
  copy:
    content: "{{ k3s_command.text | without_flags(k3s_changes | list) }}"
    dest: "{{ k3s_command.file }}"
  when: k3s_changes | list | intersect(k3s_command.flags) | length > 0
  notify: restart the node
- name: Environment
  copy:
    content: "{{ k3s_environment.text | with_environment(k3s_env) }}"
    dest: "{{ k3s_environment.file }}"
  no_log: true
  when: k3s_env is defined
  notify: restart the node
