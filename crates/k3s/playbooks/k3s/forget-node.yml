# Deletes the Node object and the node password of `leaving_node`. Runs on a server that remains in the cluster.

- name: Delete the node
  command:
    argv: ["{{ layout.binary }}", kubectl, --cache-dir=/dev/null, --kubeconfig, "{{ layout.config_dir }}/k3s.yaml", delete, node, "{{ leaving_node }}", --ignore-not-found]
  register: node_gone
  changed_when: "'deleted' in node_gone.stdout"
- name: Delete the node password Secret
  command:
    argv:
      - "{{ layout.binary }}"
      - kubectl
      - --cache-dir=/dev/null
      - --kubeconfig
      - "{{ layout.config_dir }}/k3s.yaml"
      - --namespace
      - kube-system
      - delete
      - secret
      - "{{ leaving_node }}.node-password.k3s"
      - --ignore-not-found
  register: password_gone
  changed_when: "'deleted' in password_gone.stdout"
