# Stops a node and removes everything that site.yml put on the host.

- name: Stop the service
  service:
    name: "{{ layout.service }}"
    state: stopped
    enabled: false
- name: Stop the pods
  import_tasks: stop-pods.yml
- name: Remove the node's files
  file:
    path: "{{ item }}"
    state: absent
  loop:
    - "{{ layout.unit_file }}"
    - "{{ layout.env_file }}"
    - "{{ layout.data_dir }}"
    - "{{ layout.config_dir }}"
    - "{{ layout.binary }}"
    - "{{ layout.bin_dir }}/k3sup-killall.sh"
    - "{{ layout.bin_dir | dirname }}/lib/k3sup"
  notify: units are gone
