# The target of a play is empty until an earlier play has chosen it.
- hosts: localhost
  gather_facts: false
  tasks:
    - set_fact: {chosen: localhost}
- hosts: "{{ hostvars.localhost.chosen | default('') }}"
  gather_facts: false
  tasks:
    - copy: {content: "ran\n", dest: "{{ out }}/chosen"}
