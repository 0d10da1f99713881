# Handlers run for a failed host in `always` and with `force_handlers`, and their failures are rescued.
- hosts: all
  gather_facts: false
  handlers:
    - {name: check, fail: {msg: broken}, when: "inventory_hostname == 'web1'"}
    - {name: report, set_fact: {log: "{{ log | default([]) + ['report'] }}"}}
  tasks:
    - block:
        - {debug: {msg: x}, changed_when: true, notify: check}
        - meta: flush_handlers
        - set_fact: {log: "{{ log | default([]) + ['after flush'] }}"}
      rescue:
        - set_fact: {log: "{{ log | default([]) + [ansible_failed_task.name] }}"}
    - block:
        - {debug: {msg: x}, changed_when: true, notify: report}
        - {fail: {msg: stop}, when: "inventory_hostname == 'web2'"}
      always:
        - meta: flush_handlers
    - meta: clear_host_errors
- hosts: all
  gather_facts: false
  force_handlers: "{{ forced | default(true) }}"
  handlers:
    - {name: forced, set_fact: {log: "{{ log | default([]) + ['forced'] }}"}}
  tasks:
    - {debug: {msg: x}, changed_when: true, notify: forced}
    - {fail: {msg: stop}, when: "inventory_hostname == 'web1'"}
  post_tasks:
    - set_fact: {log: "{{ log | default([]) + [ansible_play_hosts] }}"}
- hosts: all
  gather_facts: false
  tasks:
    - set_fact: {log: "{{ log | default([]) + [ansible_play_hosts_all] }}"}
    - meta: clear_host_errors
- hosts: all
  gather_facts: false
  tasks:
    - copy: {dest: "{{ out }}/{{ inventory_hostname }}.json", content: "{{ log | to_json }}"}
