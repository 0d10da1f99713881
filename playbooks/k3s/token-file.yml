# Makes the node use `node_token` from its next start, even if it is adopted: K3s prefers `token-file` to
# `token`, wherever that is set.

- name: Create the drop-in directory
  file:
    path: "{{ layout.config_file }}.d"
    state: directory
  when: k3s_adopted
- name: Write the token file
  copy:
    content: "{{ node_token }}\n"
    dest: "{{ layout.token_file }}"
    mode: "0600"
- name: Point the configuration at the token file
  copy:
    content: "# Written by k3sup-rs: the token in the installer's files is an older one.\ntoken-file: {{ layout.token_file | quote_setting }}\n"
    dest: "{{ layout.config_file }}.d/zz-k3sup-rs-token.yaml"
    mode: "0600"
  when: k3s_adopted
# The command line takes precedence over the configuration, so its flags would override the drop-in.
- name: Remove token flags from the command line
  copy:
    content: "{{ k3s_command.text | without_flags(['token', 'token-file']) }}"
    dest: "{{ k3s_command.file }}"
  no_log: true
  when: k3s_adopted
