# K3s stores a password for each node name. A reinstalled host has a different password and would be rejected, so the
# stored one is deleted. `bootstrap.api` is a server whose API is available by then. A cluster without such a server has
# no stored passwords yet.

- name: Look for the node password
  stat:
    path: "{{ ansible_facts.lab_root or '' }}/etc/rancher/node/password"
    get_checksum: false
  register: password
- name: Delete the previous node's password Secret
  command:
    argv:
      - "{{ hostvars[bootstrap.api].layout.binary }}"
      - kubectl
      - --cache-dir=/dev/null
      - --kubeconfig
      - "{{ hostvars[bootstrap.api].layout.config_dir }}/k3s.yaml"
      - --namespace
      - kube-system
      - delete
      - secret
      - "{{ node_name }}.node-password.k3s"
      - --ignore-not-found
  delegate_to: "{{ bootstrap.api }}"
  register: forgotten
  changed_when: "'deleted' in forgotten.stdout"
  when: bootstrap.api and not password.stat.exists
