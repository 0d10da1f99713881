# Filters, tests and lookups of roles and collections. A lookup has options, and reads variables and files.
- hosts: all
  gather_facts: false
  vars:
    greeting_word: "{{ 'hello' | shout }}"
    unused: "{{ missing }}"
  roles: [tools]
  tasks:
    - include_role: {name: late}
    - copy:
        dest: "{{ out }}/values"
        content: |
          {{ ['a', 'b'] | map('shout') | join }} {{ 'A' is loud }} {{ 'aB' | acme.site.swap }}
          {{ lookup('greeting', 'name.txt') }}
          {{ lookup('greeting', 'name.txt', word='hi') }}
