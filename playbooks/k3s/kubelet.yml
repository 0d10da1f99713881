# Writes the inventory variable `kubelet_config` to a kubelet drop-in file, which is read after K3s's defaults.
- name: Create the kubelet drop-in directory
  file:
    path: "{{ layout.data_dir }}/agent/etc/kubelet.conf.d"
    state: directory
  when: kubelet_config is defined
- name: Write the kubelet configuration
  copy:
    content: "{{ {'apiVersion': 'kubelet.config.k8s.io/v1beta1', 'kind': 'KubeletConfiguration'} | combine(kubelet_config) | to_config_yaml }}"
    dest: "{{ layout.data_dir }}/agent/etc/kubelet.conf.d/50-k3sup.conf"
    mode: "0600"
  when: kubelet_config is defined
  notify: restart the node
- name: Remove the unused kubelet configuration
  file:
    path: "{{ layout.data_dir }}/agent/etc/kubelet.conf.d/50-k3sup.conf"
    state: absent
  when: kubelet_config is not defined
  notify: restart the node
