# A cluster keeps a password for each node's name. A host that was installed anew has another one and would be turned away.
# `bootstrap.api` is a server whose API answers by then; a cluster that has none yet knows no passwords either.

- name: Does the host have its node's password
  stat:
    path: "{{ ansible_facts.lab_root or '' }}/etc/rancher/node/password"
    get_checksum: false
  register: password
- name: Forget the password of the node that was here before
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
