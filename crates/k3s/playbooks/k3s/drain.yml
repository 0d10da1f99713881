# Drains the host's node. A refused drain leaves the node cordoned, so callers import k3s/uncordon.yml afterwards, also
# on failure.
#
# The marker records that the cordon is ours and not the operator's. It is on the host, so that it outlives a killed
# run.

- name: Read the node's cordon state
  command:
    argv:
      - "{{ hostvars[doors | first].layout.binary }}"
      - kubectl
      - --cache-dir=/dev/null
      - --kubeconfig
      - "{{ hostvars[doors | first].layout.config_dir }}/k3s.yaml"
      - get
      - node
      - "{{ node_name }}"
      - --output=jsonpath={.spec.unschedulable}
  delegate_to: "{{ doors | first }}"
  register: unschedulable
  changed_when: false
  check_mode: false
- name: Record the cordon
  file:
    path: "{{ layout.data_dir }}/agent/k3sup-cordoned"
    state: touch
    access_time: preserve
    modification_time: preserve
    mode: "0600"
  when: unschedulable.stdout != 'true'
- name: Drain the node
  command:
    argv:
      - "{{ hostvars[doors | first].layout.binary }}"
      - kubectl
      - --cache-dir=/dev/null
      - --kubeconfig
      - "{{ hostvars[doors | first].layout.config_dir }}/k3s.yaml"
      - drain
      - "{{ node_name }}"
      - --ignore-daemonsets
      - --delete-emptydir-data
      - "--timeout={{ drain_timeout | default('120s') }}"
    timeout: 600
  delegate_to: "{{ doors | first }}"
