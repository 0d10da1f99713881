# Each host adds itself to one file on a delegate.
- hosts: all
  gather_facts: false
  tasks:
    - lineinfile: {path: "{{ out }}/members", line: "{{ inventory_hostname }}", create: true}
      delegate_to: web1
      throttle: 1
