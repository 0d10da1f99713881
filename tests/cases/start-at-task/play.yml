# A run goes on where the last one failed.
- hosts: all
  gather_facts: false
  tasks:
    - {name: The first, copy: {content: a, dest: "{{ out }}/first"}}
    - {name: The second, copy: {content: b, dest: "{{ out }}/second"}}
    - {name: The third, copy: {content: c, dest: "{{ out }}/third"}}
