# Uncordons the host's node if k3s/drain.yml cordoned it, in this run or in one that was killed. An operator's cordon
# stays.

- name: Look for a recorded cordon
  stat:
    path: "{{ layout.data_dir }}/agent/k3sup-cordoned"
    get_checksum: false
  register: own_cordon
- name: Uncordon the node
  command:
    argv:
      - "{{ hostvars[doors | first].layout.binary }}"
      - kubectl
      - --cache-dir=/dev/null
      - --kubeconfig
      - "{{ hostvars[doors | first].layout.config_dir }}/k3s.yaml"
      - uncordon
      - "{{ node_name }}"
  delegate_to: "{{ doors | first }}"
  when: own_cordon.stat.exists
- name: Remove the record of the cordon
  file:
    path: "{{ layout.data_dir }}/agent/k3sup-cordoned"
    state: absent
