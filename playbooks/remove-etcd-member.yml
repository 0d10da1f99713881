# Removes the member of `leaving_node` from the cluster, through a server that remains.

- name: Require another ready server
  assert:
    quiet: true
    that: k3sup_ready_servers | k3sup.remaining_server([leaving_host]) is not none
    fail_msg: no other server is ready; nothing was changed
- name: Remove the etcd member
  member:
    state: absent
    node: "{{ leaving_node }}"
  when: inventory_hostname == k3sup_ready_servers | k3sup.remaining_server([leaving_host])
