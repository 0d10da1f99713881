# Added hosts and groups get their variable files, also after the inventory is read again.
- hosts: all
  gather_facts: false
  tasks:
    - {group_by: {key: blue, parents: [painted]}, register: first}
    - {group_by: {key: blue, parents: [painted]}, register: second, failed_when: second.changed}
    - {add_host: {name: "{{ item }}", groups: web, colour: added, shape: added}, loop: [new1, new1], register: added, run_once: true}
    - set_fact: {log: "{{ log | default([]) + [[first.changed, added.results | map(attribute='changed'), colour, shape, group_names]] }}"}
    - copy: {dest: "{{ playbook_dir }}/inventory", content: "[web]\nweb1\nweb3\n[site:children]\nweb\n"}
      run_once: true
    - meta: refresh_inventory
- hosts: localhost
  gather_facts: false
  tasks:
    - set_fact: {target: site}
    - copy: {dest: "{{ out }}/localhost", content: "{{ colour }} {{ group_names }}\n"}
- hosts: "{{ hostvars.localhost.target }}"
  gather_facts: false
  tasks:
    - set_fact: {log: "{{ log | default([]) + [[colour, shape, group_names, groups.site | sort]] }}"}
- import_playbook: "{{ folder }}/more.yml"
  vars: {folder: other}
- import_playbook: other/more.yml
  when: false
- hosts: all
  gather_facts: false
  tasks:
    - copy: {dest: "{{ out }}/{{ inventory_hostname }}.json", content: "{{ log | to_json }}"}
