# Selects the release that kubernetes-install.yml has put on the host, and writes what the node needs to run it.

- name: Select the Kubernetes release
  file:
    src: "{{ kubernetes_source.version }}"
    path: "{{ kubernetes_node.releases_dir }}/current"
    state: link
    force: true
    follow: false
  notify: restart the node
- name: Copy the images
  import_tasks: kubernetes-images.yml
# The kubelet uses these only to register, so a change needs no restart. workloads.yml applies it through the API.
- name: Write the initial labels and taints
  template:
    src: labels.yaml.j2
    dest: "{{ layout.config_dir }}/config.yaml.d/labels.yaml"
    mode: "0600"
  when: kubernetes_node.runs_pods
