# A role as people write them: packages, a user, configuration in loops, and handlers.
- name: Web servers
  hosts: web
  roles: [nginx]
