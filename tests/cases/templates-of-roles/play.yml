# Roles whose templates include, import and extend others; two roles have a part of the same name.
- hosts: all
  gather_facts: false
  vars: {value: hidden by an argument}
  roles: [web, mail]
