# Two names of one machine take turns to edit one file.
- hosts: all
  gather_facts: false
  throttle: 1
  tasks:
    - lineinfile: {path: "{{ out }}/members", line: "{{ inventory_hostname }}", create: true}
    - blockinfile: {path: "{{ out }}/members", marker: "# {mark} {{ inventory_hostname }}", block: joined}
    - copy: {content: "one copy\n", dest: "{{ out }}/common"}
