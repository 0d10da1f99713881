# A lookup plugin reads one variable of every host, while others cannot be evaluated.
- hosts: zeta
  gather_facts: false
  tasks:
    - copy:
        dest: "{{ out }}/labels.json"
        content: "{{ [labels, hostvars | list, hostvars.alpha.ansible_facts is mapping] | to_json }}"
