# Templates that lean on Python: seeded chance for cron, lists that grow, numbers as keys, values that nobody uses.
- hosts: all
  gather_facts: false
  vars:
    users: [{name: ada, team: ops}, {name: bo, team: dev}, {name: cy, team: ops}]
    ports: {80: http, 443: https}
    web: {port: 80, url: "http://web:{{ web.port }}", key: "{{ nowhere }}"}
    limits: {soft: 1, hard: [2]}
  tasks:
    - template: {src: all.j2, dest: "{{ out }}/all"}
