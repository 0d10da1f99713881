# The kubelet's own settings, from the inventory's variable `kubelet_config`: a file beside K3s's defaults, which come first.
- name: Directory of the kubelet's settings
  file:
    path: "{{ layout.data_dir }}/agent/etc/kubelet.conf.d"
    state: directory
  when: kubelet_config is defined
- name: The kubelet's settings
  copy:
    content: "{{ {'apiVersion': 'kubelet.config.k8s.io/v1beta1', 'kind': 'KubeletConfiguration'} | combine(kubelet_config) | to_nice_yaml }}"
    dest: "{{ layout.data_dir }}/agent/etc/kubelet.conf.d/50-k3sup.conf"
    mode: "0600"
  when: kubelet_config is defined
  notify: restart the node
- name: No settings of the kubelet's when there are none
  file:
    path: "{{ layout.data_dir }}/agent/etc/kubelet.conf.d/50-k3sup.conf"
    state: absent
  when: kubelet_config is not defined
  notify: restart the node
