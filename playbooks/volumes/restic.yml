# `k3sup_restic` is restic's path on the control node. Check mode does not download it.

- name: Create the directory of restic
  file:
    path: "{{ layout.bin_dir }}"
    state: directory
- name: Copy restic
  copy:
    src: "{{ k3sup_restic }}"
    dest: "{{ layout.bin_dir }}/k3sup-restic"
    mode: "0755"
  when: k3sup_restic is defined
