# K3s reads `node-label` and `node-taint` only at its start, so workloads.yml applies them through the API. If nothing
# else in the configuration `k3s_template` changes, this writes it without a restart, and sets `k3s_relabels`.

- name: Read the configuration
  slurp:
    src: "{{ layout.config_file }}"
  failed_when: false
  no_log: true
  register: k3s_config_file
- name: Compare the configuration without labels and taints
  vars:
    now: "{{ k3s_config_file.content | default('') | b64decode }}"
    wanted: "{% include k3s_template %}"
  set_fact:
    k3s_relabels: "{{ now | k3sup.differs_only_in_labels(wanted) }}"
- name: Write the configuration without a restart
  template:
    src: "{{ k3s_template }}"
    dest: "{{ layout.config_file }}"
    mode: "0600"
  when: k3s_relabels | default(false)
