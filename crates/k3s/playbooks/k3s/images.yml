# Image archives for hosts without a registry. K3s imports them when it starts.

- name: Directory of images
  file:
    path: "{{ layout.data_dir }}/agent/images"
    state: directory
    mode: "0755"
  when: k3s_source.images | length > 0
- name: Images for hosts without a registry
  copy:
    src: "{{ item }}"
    dest: "{{ layout.data_dir }}/agent/images/{{ item | basename }}"
    mode: "{{ omit if k3s_kept else '0644' }}"
  loop: "{{ k3s_source.images }}"
