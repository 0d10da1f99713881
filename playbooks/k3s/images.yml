# Image archives for hosts without a registry. K3s imports them when it starts.

- name: Create the image directory
  file:
    path: "{{ layout.data_dir }}/agent/images"
    state: directory
    mode: "0755"
  when: k3s_source.images | length > 0
# Only the archives in this list are ever removed.
- name: Record the air-gap images
  lineinfile:
    path: "{{ layout.data_dir }}/agent/k3sup-images"
    line: "{{ item | basename }}"
    create: true
    mode: "0600"
  loop: "{{ k3s_source.images }}"
- name: Copy the air-gap images
  copy:
    src: "{{ item }}"
    dest: "{{ layout.data_dir }}/agent/images/{{ item | basename }}"
    mode: "{{ omit if k3s_adopted else '0644' }}"
  loop: "{{ k3s_source.images }}"
