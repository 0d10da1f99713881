# Takes the member of `leaving_node` out of the cluster, through a server that stays.

- name: A server that stays answers
  assert:
    quiet: true
    that: doors | difference([leaving_host]) | length > 0
    fail_msg: no other server is ready; nothing was changed
- name: Its member leaves
  member:
    state: absent
    node: "{{ leaving_node }}"
  when: inventory_hostname == (doors | difference([leaving_host]) | first)
