# Gives a server the Helm that installs the variable `charts`. `k3sup_helm` is its path on the control node.

- name: Create the directory of Helm
  file:
    path: "{{ layout.data_dir }}/kubernetes/helm"
    state: directory
    mode: "0700"
- name: Copy Helm
  copy:
    src: "{{ k3sup_helm }}"
    dest: "{{ layout.data_dir }}/kubernetes/helm/helm"
    mode: "0755"
