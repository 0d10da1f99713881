# Marks the node for pod-check.yml before it is started. The marker stays until the check has passed, so that a run
# after a failed or a killed one checks again.

- name: Request a pod check
  when: not k3sup_node.ready and k3sup_setting('pod_check') | bool and not run.past_fence
  block:
    - name: Create the data directory
      file:
        path: "{{ layout.data_dir }}"
        state: directory
    - name: Schedule a pod check
      copy:
        content: ""
        dest: "{{ layout.data_dir }}/k3sup-pod-check"
        mode: "0600"
