# Writes all of an agent's files.

- name: Install K3s
  import_tasks: k3s/install.yml
- name: Check the new settings
  import_tasks: k3s/check-settings.yml
- name: Configure an adopted K3s
  when: k3s_adopted
  vars:
    k3s_wanted: "{% include 'k3s/agent.yaml.j2' %}"
    k3s_changes: "{{ k3s_wanted | from_yaml | k3s_changes(k3s_settings) }}"
  block:
    - name: Check whether k3sup-rs manages the token
      stat:
        path: "{{ layout.config_file }}.d/zz-k3sup-rs-token.yaml"
        get_checksum: false
      register: token_setting
    # Adopted servers may have an agent token that the inventory lacks. Their agents never get the servers' token.
    - name: Update the agent's token
      import_tasks: k3s/token-file.yml
      vars:
        node_token: "{{ k3sup_cluster.agent_token }}"
        have_agent_token: "{{ groups.servers | map('extract', hostvars) | selectattr('k3s_adopted', 'defined') | map(attribute='k3s_has_agent_token', default=false) | list }}"
      when: agent_token is defined or (token_setting.stat.exists and have_agent_token | k3sup.agents_share_token)
    - name: Apply the settings that differ
      import_tasks: k3s/configure-adopted.yml
- name: Configure the agent
  when: not k3s_adopted
  vars:
    k3s_template: k3s/agent.yaml.j2
  block:
    # K3s reads its token once, and keeps retrying with one that is rejected.
    - name: Write the token file of an agent that is not ready
      copy:
        content: "{{ k3sup_cluster.agent_token }}\n"
        dest: "{{ layout.token_file }}"
        mode: "0600"
      when: not k3sup_node.ready
      notify: restart the node
    - name: Write the token file
      copy:
        content: "{{ k3sup_cluster.agent_token }}\n"
        dest: "{{ layout.token_file }}"
        mode: "0600"
    - name: Update the labels and taints in the configuration
      import_tasks: k3s/relabel.yml
    - name: Write the configuration
      template:
        src: k3s/agent.yaml.j2
        dest: "{{ layout.config_file }}"
        mode: "0600"
      when: not k3s_relabels | default(false)
      notify: restart the node
    - name: Read the server URL
      slurp:
        src: "{{ layout.config_file }}.d/bootstrap.yaml"
      failed_when: false
      register: k3sup_join_file
    - name: Write the server URL
      template:
        src: k3s/register.yaml.j2
        dest: "{{ layout.config_file }}.d/bootstrap.yaml"
        mode: "0600"
      when: >-
        not (k3sup_node.ready or k3sup_repaired is defined) or api_endpoint is defined or k3sup_setting('join_through_loadbalancer') | bool
        or k3sup_join_file.content | default('') | b64decode | regex_replace('(?m)^#.*', '') | trim is not match('server: [^ ]+$')
      notify: restart the node
- name: Remove a stale node password
  import_tasks: k3s/delete-node-password.yml
  when: not k3sup_node.ready
