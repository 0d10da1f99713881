# Deletes the records of `leaving_node`, through a server that remains.

- name: Delete the node
  member:
    state: forgotten
    node: "{{ leaving_node }}"
  when: inventory_hostname == k3sup_ready_servers | k3sup.remaining_server([leaving_host])
- name: Delete the Kubernetes Node
  kube_object:
    path: "/api/v1/nodes/{{ leaving_node | urlencode }}"
    state: absent
  when: inventory_hostname == k3sup_api_servers | default([]) | k3sup.remaining_server([leaving_host])
