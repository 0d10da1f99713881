# Copies the image archives of `kubernetes_images`, which the node imports when it starts.

- name: Create the image directory
  file:
    path: "{{ layout.data_dir }}/agent/images"
    state: directory
    mode: "0700"
  when: kubernetes_source.images | length > 0
- name: Copy the image archives
  copy:
    src: "{{ item }}"
    dest: "{{ layout.data_dir }}/agent/images/{{ item | basename }}"
    mode: "0600"
  loop: "{{ kubernetes_source.images }}"
  notify: restart the node
