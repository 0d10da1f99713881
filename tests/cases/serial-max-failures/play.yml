# A rollout whose batch sizes come from a variable stops when too many hosts fail.
- hosts: all
  gather_facts: false
  vars: {batches: [1, 3], tolerated: 30}
  serial: "{{ batches }}"
  max_fail_percentage: "{{ tolerated }}"
  tasks:
    - copy: {dest: "{{ out }}/{{ inventory_hostname }}", content: "{{ ansible_play_batch | join(' ') }}\n"}
    - {fail: {msg: broken}, when: "inventory_hostname == 'web3'"}
    - copy: {dest: "{{ out }}/{{ inventory_hostname }}.done", content: "done\n"}
