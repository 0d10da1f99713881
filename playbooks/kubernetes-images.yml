# Copies the image archives of `kubernetes_images`, and deletes those that it no longer lists. The node imports them while
# it runs, and is not ready until it has.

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
  tags: [images]
  register: k3sup_archives
# Later steps compare the node with how it was, and that must not be a moment of the import.
- name: Wait for the import
  ready:
    timeout: "{{ k3sup_timeout('ready') }}"
  when: k3sup_archives is changed and k3sup_node.ready and not run.past_fence and not ansible_check_mode
# Archives that were put there in another way are not on this list, and stay.
- name: Read the list of copied image archives
  slurp:
    src: "{{ layout.data_dir }}/agent/copied-images"
  register: copied_images
  failed_when: false
- name: Delete the image archives that are no longer listed
  file:
    path: "{{ layout.data_dir }}/agent/images/{{ item }}"
    state: absent
  loop: >-
    {{ (copied_images.content | default('') | b64decode).splitlines() | select('match', '[^./][^/]*$')
    | difference(kubernetes_source.images | map('basename') | list) }}
  when: kubernetes_images is defined
- name: Write the list of copied image archives
  copy:
    content: "{{ kubernetes_source.images | map('basename') | join('\n') }}\n"
    dest: "{{ layout.data_dir }}/agent/copied-images"
    mode: "0600"
  when: kubernetes_source.images | length > 0 or (kubernetes_images is defined and copied_images.content is defined)
