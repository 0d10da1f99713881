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
- name: Write the registry configuration
  copy:
    content: "{{ k3s_registries if k3s_registries is string else k3s_registries | to_config_yaml }}\n# Written by k3sup-rs.\n"
    dest: "{{ (config | default({}))['private-registry'] | default(layout.config_dir ~ '/registries.yaml') }}"
    mode: "0600"
  when: k3s_registries is defined
  notify: restart the node
- name: Read the registry configuration
  slurp:
    src: "{{ layout.config_dir }}/registries.yaml"
  failed_when: false
  no_log: true
  register: k3sup_registries_file
  when: k3s_registries is not defined
- name: Remove the unused registry configuration
  file:
    path: "{{ layout.config_dir }}/registries.yaml"
    state: absent
  when:
    - k3s_registries is not defined and 'private-registry' not in config | default({})
    - k3sup_registries_file.content | default('') | b64decode is search('Written by k3sup-rs')
  notify: restart the node
- name: Configure the kubelet, as on K3s
  import_tasks: k3s/kubelet.yml
# The kubelet uses these only to register, so a change needs no restart. workloads.yml applies it through the API.
- name: Write the initial labels and taints
  template:
    src: labels.yaml.j2
    dest: "{{ layout.config_dir }}/config.yaml.d/labels.yaml"
    mode: "0600"
  when: kubernetes_node.runs_pods
- name: Configure the add-ons
  copy:
    content: "{{ kubernetes_node.addons | to_json }}\n"
    dest: "{{ layout.data_dir }}/addons.json"
    mode: "0600"
  notify: restart the node
  when:
    - kubernetes_node.addons is not none
    # `replace` and `remove` turn them on for no node that stays.
    - inventory_hostname in k3sup_joining_hosts | default([inventory_hostname]) or not k3sup_node.ready
