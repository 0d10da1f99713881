# Deletes the Node object and the node password of `leaving_node`. Runs on a server that remains in the cluster.

- name: Delete the node
  kube_object:
    path: "/api/v1/nodes/{{ leaving_node | urlencode }}"
    state: absent
- name: Delete the node password Secret
  kube_object:
    path: "/api/v1/namespaces/kube-system/secrets/{{ leaving_node | urlencode }}.node-password.k3s"
    state: absent
