# Modules get their arguments in free form, as `key=value`, or under another name.
- hosts: localhost
  gather_facts: false
  tasks:
    - include_vars: values.yml
    - command: touch {{ out }}/{{ word }}
    - shell: echo shell >> {{ out }}/log
    - raw: echo raw >> {{ out }}/log
    - script: append.sh {{ out }}/log
    - import_tasks: roles/note/tasks/main.yml
    - include_tasks: roles/note/tasks/main.yml
    - import_role: {role: note}
    - include_role: {role: note}
    - set_stats: per_host=yes aggregate=no
      args: {data: {runs: 1}}
      register: stats
    - copy: {content: "{{ stats.ansible_stats | to_json }}", dest: "{{ out }}/stats.json"}
