# Modules in a role, in a collection, in shell, without AnsibleModule, and in place of a built-in one.
- hosts: all
  gather_facts: false
  module_defaults:
    ping: {data: default}
  pre_tasks:
    - {from_role: {}, register: from_role}
  roles: [tools]
  tasks:
    - {in_shell: {word: two words, loud: true}, register: in_shell}
    - {plain_python: {numbers: [1, 2]}, register: plain_python}
    - {acme.site.relative: {}, register: relative}
    - {ping: {}, register: replaced}
    - {ansible.builtin.ping: {data: pong}, register: original}
    - copy:
        dest: "{{ out }}/values.json"
        content: "{{ [from_role.value, in_shell.value, plain_python.value, relative.value, replaced.value, original.ping] | to_json }}"
