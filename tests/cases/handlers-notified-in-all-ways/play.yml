# Notifications come from blocks, imports, `apply`, variables and other handlers.
- hosts: all
  gather_facts: false
  vars: {chosen: [listed one, listed two], service: cache}
  handlers:
    - {name: earlier, set_fact: {log: "{{ log | default([]) + ['earlier'] }}"}}
    - {name: from block, set_fact: {log: "{{ log | default([]) + ['from block'] }}"}}
    - {name: overridden, set_fact: {log: "{{ log | default([]) + ['overridden'] }}"}}
    - {name: from import, set_fact: {log: "{{ log | default([]) + ['from import'] }}"}}
    - {name: from apply, set_fact: {log: "{{ log | default([]) + ['from apply'] }}"}}
    - {name: listed one, set_fact: {log: "{{ log | default([]) + ['listed one'] }}"}}
    - {name: listed two, set_fact: {log: "{{ log | default([]) + ['listed two'] }}"}, changed_when: true, notify: [earlier, later]}
    - {name: "restart {{ service }}", set_fact: {log: "{{ log | default([]) + ['templated name'] }}"}}
    - {name: later, include_tasks: handler.yml}
    - {listen: topic, set_fact: {log: "{{ log | default([]) + ['listener'] }}"}}
    - {name: leave, meta: end_host, when: "inventory_hostname == 'web2'"}
  tasks:
    - notify: from block
      block:
        - {debug: {msg: x}, changed_when: true}
    - notify: overridden
      block:
        - {debug: {msg: x}, changed_when: true, notify: [topic, restart cache]}
    - {import_tasks: change.yml, notify: from import}
    - include_tasks: {file: change.yml, apply: {notify: from apply}}
    - {debug: {msg: x}, changed_when: true, notify: "{{ chosen }}"}
    - {debug: {msg: x}, notify: no such handler}
    - {debug: {msg: x}, changed_when: true, notify: no such handler, when: false}
  post_tasks:
    - {set_fact: {log: "{{ log | default([]) + ['post'] }}"}, changed_when: true, notify: leave}
    - meta: flush_handlers
    - set_fact: {log: "{{ log | default([]) + [ansible_play_hosts] }}"}
- hosts: all
  gather_facts: false
  tasks:
    - copy: {dest: "{{ out }}/{{ inventory_hostname }}.json", content: "{{ log | to_json }}"}
