# Filters and tests honour every argument, and fail on input that Ansible rejects.
- hosts: all
  gather_facts: false
  vars_files: [expressions.yml]
  vars:
    users:
      - {name: ann, id: 2, tags: [a, b], home: /h}
      - {name: bob, id: 1}
    lines: "one\r\n\ntwo three\n"
  tasks:
    - debug: {msg: "{{ [lookup('vars', item)] | to_json }}"}
      loop: "{{ query('varnames', '^e_') | sort }}"
      ignore_errors: true
      register: evaluated
    - copy:
        dest: "{{ out }}/results"
        content: |
          {% for result in evaluated.results %}
          {{ result.item }} {{ 'fails' if result is failed else result.msg[1:-1] }}
          {% endfor %}
