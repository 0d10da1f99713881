- hosts: web1
  tasks:
    - set_fact: {log: "{{ log | default([]) + [[size, shape]] }}"}
