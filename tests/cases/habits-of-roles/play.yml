# What roles do in passing: remove their backups, try a task dry, build a list, import by a variable.
- hosts: all
  gather_facts: false
  vars:
    limits: {soft: 1}
    ports: >-
      {%- set found = [] -%}
      {%- for port in [80, 443] -%}{{ found.append({'port': port}) }}{%- endfor -%}
      {{ found }}
  tasks:
    - name:
      template: {src: alert.j2, dest: "{{ out }}/file", variable_start_string: "[[", variable_end_string: "]]"}
    - copy: {content: other, dest: "{{ out }}/file", force: false, mode: "0600"}
    - lineinfile: {path: "{{ out }}/file", line: more, backup: true}
      register: lines
      loop: [changes, does not]
    - replace: {path: "{{ out }}/file", regexp: more, replace: less, backup: true}
      register: replaced
    - file: {path: "{{ item }}", state: absent}
      loop: "{{ lines.results | map(attribute='backup') + [replaced.backup_file] }}"
    - command: touch {{ out }}/never
      check_mode: true
      register: dry
    - debug:
      when: nowhere
      ignore_errors: true
    - include_vars: {file: limits.yml, hash_behaviour: merge}
    - add_host: {name: "new:2222"}
    - import_tasks: "{{ playbook_dir }}/last.yml"
      vars: {word: given}
