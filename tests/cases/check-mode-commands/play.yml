# A dry run skips commands that it cannot predict, and applies conditions to the rest.
- hosts: all
  gather_facts: false
  tasks:
    - command: touch {{ out }}/plain
    - command: touch {{ out }}/guarded creates={{ out }}/guarded
    - {copy: {dest: "{{ out }}/quiet", content: x}, changed_when: false}
    - {shell: "mkdir {{ out }}/old && touch {{ out }}/old/file", check_mode: false}
    - file: {path: "{{ out }}/{{ item }}", state: absent}
      loop: [old, old/file]
      check_mode: true
    - copy: {dest: "{{ out }}/twice", content: x}
      loop: [1, 2]
      check_mode: false
      register: twice
    - assert: {that: [twice.results.0.changed, not twice.results.1.changed]}
