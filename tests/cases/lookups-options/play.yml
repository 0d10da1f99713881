# Lookups honour their options, as keyword arguments and inside a term.
- hosts: all
  gather_facts: false
  vars_files: [expressions.yml]
  vars:
    ansible_ssh_user: deploy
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
    - template: {src: "{{ item }}", dest: "{{ out }}/first"}
      with_first_found:
        - files: ["{{ nowhere }}.j2", block.j2]
