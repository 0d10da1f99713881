# Writes a server's K3s settings. The files of an adopted server are left as they are (configure-adopted.yml).

- name: Check the new settings
  import_tasks: k3s/check-settings.yml
- name: Configure an adopted K3s
  when: k3s_adopted
  vars:
    k3s_wanted: "{% include 'k3s/server.yaml.j2' %}"
    k3s_changes: "{{ k3s_wanted | from_yaml | k3s_changes(k3s_settings) }}"
  block:
    - name: Apply the settings that differ
      import_tasks: k3s/configure-adopted.yml
- name: Update the labels and taints in the configuration
  import_tasks: k3s/relabel.yml
  vars: {k3s_template: k3s/server.yaml.j2}
  when: not k3s_adopted
- name: Write the configuration
  template:
    src: k3s/server.yaml.j2
    dest: "{{ layout.config_file }}"
    mode: "0600"
  when: not k3s_adopted and not k3s_relabels | default(false)
  notify: restart the node
- name: Write the agent token
  copy:
    content: "{{ agent_token }}\n"
    dest: "{{ layout.config_dir }}/agent-token"
    mode: "0600"
  # A derived token is still undefined when the reads of a run are collected.
  when: k3s_derives_agent_token | default(false) or agent_token is defined
  notify: restart the node
