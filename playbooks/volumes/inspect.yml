# Refuses a repository whose file system is not mounted, and prints the warnings about it.

- name: Inspect the repository
  command:
    argv: "{{ ['/proc/self/exe', 'host-task', 'inspect-repository'] + inspection_flags }}"
    stdin: "{{ k3sup_volume_config }}"
  register: k3sup_repository_warnings
  changed_when: false
  when: not ansible_check_mode
- name: Warn about the repository
  debug:
    msg: "{{ k3sup_repository_warnings.stdout }}"
  when: k3sup_repository_warnings.stdout | default('') | length > 0
