# Hosts that run one at a time do so in the order of the play.
- hosts: all
  gather_facts: false
  order: reverse_sorted
  tasks:
    - shell: echo {{ inventory_hostname }} >> {{ out }}/log
      throttle: 1
