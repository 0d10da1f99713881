# Roles run once per host, and what loads them reaches their handlers.
- hosts: all
  gather_facts: false
  vars: {which: app, entry: extra}
  vars_files: [names.yml]
  collections: [acme.tools]
  handlers:
    - {name: own, listen: all handlers, set_fact: {log: "{{ log | default([]) + ['handler of the play'] }}"}}
  roles:
    - {role: lazy}
    - {role: "{{ which }}", flavour: listed}
    - {role: lazy}
    - {role: lazy}
    - probe
  tasks:
    - set_fact: {log: "{{ log | default([]) + [[role_names, ansible_dependent_role_names | sort, shared]] }}"}
    - import_role: {name: "{{ imported }}", tasks_from: "{{ entry }}", vars_from: other, defaults_from: other, handlers_from: other, public: false}
      vars: {flavour: imported}
    - set_fact: {log: "{{ log | default([]) + [hidden | default('hidden')] }}"}
    - {include_role: {name: short, allow_duplicates: false, rolespec_validate: false}, loop: [1, 2, 1]}
    - include_role: {name: short, rolespec_validate: false, apply: {vars: {flavour: applied}}}
    - include_role: {name: side, tasks_from: extra, vars_from: other, defaults_from: other, handlers_from: other, public: true}
      vars: {flavour: included}
    - set_fact: {log: "{{ log | default([]) + [hidden] }}"}
    - block:
        - import_role: {name: short, allow_duplicates: true, rolespec_validate: true}
          vars: {size: large}
      rescue:
        - set_fact: {log: "{{ log | default([]) + [ansible_failed_result.validate_args_context.name] }}"}
    - {debug: {msg: x}, changed_when: true, notify: all handlers}
    - meta: flush_handlers
    - {debug: {msg: x}, changed_when: true, notify: "app : all handlers"}
    - set_fact: {log: "{{ log + [ansible_delegated_vars.localhost.inventory_hostname_short] }}"}
      delegate_to: localhost
- hosts: all
  gather_facts: false
  tasks:
    - copy: {dest: "{{ out }}/{{ inventory_hostname }}.json", content: "{{ log | to_json }}"}
