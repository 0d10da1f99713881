# Gives a server the command `kubectl`, unless it has one from another source.

# It is kept outside the release's directory, because the next release may come without a kubectl.
- name: Copy kubectl
  copy:
    src: "{{ kubernetes_source.kubectl }}"
    dest: "{{ kubernetes_node.releases_dir }}/kubectl.bin"
    mode: "0755"
- name: Write the script that runs kubectl
  copy:
    content: |
      #!/bin/sh
      # Written by k3sup-rs. A user without a kubeconfig gets the administrator's, which only root can read.
      [ -n "$KUBECONFIG" ] || [ -e "$HOME/.kube/config" ] || export KUBECONFIG={{ (layout.data_dir ~ '/kubernetes/admin.kubeconfig') | quote }}
      exec {{ (kubernetes_node.releases_dir ~ '/kubectl.bin') | quote }} "$@"
    dest: "{{ kubernetes_node.releases_dir }}/kubectl"
    mode: "0755"
- name: Look for another kubectl
  stat:
    path: "{{ item }}/kubectl"
    get_checksum: false
  loop: ["{{ layout.bin_dir }}", /usr/bin, /snap/bin]
  register: k3sup_kubectl
- name: Link kubectl
  file:
    src: "{{ kubernetes_node.releases_dir }}/kubectl"
    path: "{{ layout.bin_dir }}/kubectl"
    state: link
    follow: false
  when: k3sup_kubectl.results | selectattr('stat.exists') | list | length == 0
