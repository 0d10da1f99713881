# The node's next start is with `node_token`, whoever installed it: K3s takes the token of a file before any other.
- name: Directory of settings
  file:
    path: "{{ layout.config_file }}.d"
    state: directory
  when: k3s_kept
- name: Token file
  copy:
    content: "{{ node_token }}\n"
    dest: "{{ layout.token_file }}"
    mode: "0600"
- name: Setting that names it
  copy:
    content: "# Written by k3sup-rs: the token in the installer's files is an older one.\ntoken-file: {{ layout.token_file }}\n"
    dest: "{{ layout.config_file }}.d/zz-k3sup-rs-token.yaml"
    mode: "0600"
  when: k3s_kept
- name: Command line that names no other
  copy:
    content: "{{ k3s_command.text | without_flags(['token', 'token-file']) }}"
    dest: "{{ k3s_command.file }}"
  no_log: true
  when: k3s_kept
