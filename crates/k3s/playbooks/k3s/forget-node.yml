# The cluster forgets the node `leaving_node`: its object, and the password of its name. Runs at a server that stays.

- name: Its node
  command:
    argv: ["{{ layout.binary }}", kubectl, --cache-dir=/dev/null, --kubeconfig, "{{ layout.config_dir }}/k3s.yaml", delete, node, "{{ leaving_node }}", --ignore-not-found]
  register: node_gone
  changed_when: "'deleted' in node_gone.stdout"
- name: The password of its name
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
