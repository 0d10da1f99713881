# Encrypted files work in `vars_files`, `include_vars` and roles.
- hosts: all
  gather_facts: false
  vars_files: [play.vault]
  roles: [app]
  tasks:
    - include_vars: included.vault
    - include_vars: {file: included.vault, name: scoped}
    - copy:
        dest: "{{ out }}/values"
        content: "{{ from_play }} {{ from_role }} {{ from_include }} {{ scoped.from_include }}\n"
