# Restores `k3sup_previous_files`: the files that tasks with `notify: restart the node` have changed since the node last
# worked, in this run or in one that was killed.

- name: Restore the previous files
  copy:
    remote_src: true
    src: "{{ layout.data_dir }}/k3sup-previous/{{ item.saved.sha256 }}"
    dest: "{{ item.path }}"
    mode: "{{ item.saved.mode }}"
    owner: "{{ item.saved.owner }}"
    group: "{{ item.saved.group }}"
  diff: false
  loop: "{{ k3sup_previous_files | selectattr('saved') | list }}"
  loop_control:
    label: "{{ item.path }}"
- name: Restore the previous links
  file:
    src: "{{ item.link }}"
    path: "{{ item.path }}"
    state: link
    force: true
    follow: false
  loop: "{{ k3sup_previous_files | selectattr('link', 'defined') | list }}"
  loop_control:
    label: "{{ item.path }}"
- name: Remove the new files
  file:
    path: "{{ item }}"
    state: absent
  loop: "{{ k3sup_previous_files | rejectattr('saved') | rejectattr('link', 'defined') | map(attribute='path') | list }}"
- name: Unblock the service
  import_tasks: unblock-service.yml
