# Tasks that are wrong on some hosts, and are skipped or caught there.
- hosts: all
  gather_facts: false
  run_once: true
  tasks:
    - {file: {state: directory}, register: missing, ignore_errors: true}
    - {file: {path: /, colour: red}, register: unknown, failed_when: false}
    - {file: {path: /, colour: "{{ omit }}"}}
    - {file: "{{ {'path': '/', 'colour': 'red'} }}", register: supplied, ignore_errors: true}
    - {stat: just words, register: words, ignore_errors: true}
    - {set_fact: {"not a name": 1}, register: name, ignore_errors: true}
    - {debug: {msg: "{{ 1 + }}"}, when: false}
    - {ping: , become: true, become_method: nosuch, when: false}
    - {copy: {src: absent, dest: "{{ out }}/never"}, tags: never}
    - block:
        - {debug: {msg: x}, when: a and}
      rescue:
        - {copy: {src: absent, dest: "{{ out }}/never"}, register: source, ignore_errors: true}
    - copy:
        dest: "{{ out }}/results"
        content: |
          {{ missing.msg }}
          {{ 'Unsupported parameters' in unknown.msg }} {{ unknown is failed }}
          {{ supplied is failed }} {{ words is failed }} {{ name is failed }} {{ source is failed }}
