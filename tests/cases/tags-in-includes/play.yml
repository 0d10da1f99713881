# A collection's common role derives its tags and handlers from its caller, and a loop tags each include.
- hosts: localhost
  gather_facts: false
  roles: [home.lab.dns, home.lab.proxy]
  tasks:
    - include_tasks: {file: step.yml, apply: {tags: ["{{ item }}"]}}
      loop: [first, second]
