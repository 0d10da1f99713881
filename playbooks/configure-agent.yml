# Writes all of an agent's files.

- name: Create the directories
  file:
    path: "{{ item }}"
    state: directory
    mode: "0700"
  loop:
    - "{{ layout.config_dir }}"
    - "{{ layout.config_dir }}/config.yaml.d"
    - "{{ layout.data_dir }}"
- name: Create the binary directory
  import_tasks: bin-directory.yml
- name: Install the binary
  binary:
    path: "{{ layout.binary }}"
  notify: restart the node
  when:
    - not k3sup_keeps_release | default(false)
    # `replace` and `remove` change the version of no node that stays.
    - >-
      inventory_hostname in k3sup_joining_hosts | default([inventory_hostname])
      or not (k3sup_node.ready or k3sup_repair.keeps_release | default(false))
- name: Write the inventory's files
  import_tasks: host-files.yml
- name: Configure Kubernetes
  import_tasks: kubernetes-configure.yml
  when: kubernetes_source is defined
- name: Request a pod check
  import_tasks: pod-check-request.yml
  when: k3sup_node.has_kubelet
- name: Provide the agent token
  import_tasks: agent-token.yml
- name: Write the configuration
  template:
    src: agent.yaml.j2
    dest: "{{ layout.config_file }}"
    mode: "0600"
  notify: restart the node
- name: Read the server URL
  slurp:
    src: "{{ layout.config_file }}.d/bootstrap.yaml"
  failed_when: false
  register: k3sup_join_file
# A registered agent knows all servers, so the URL that it first registered with no longer matters. It keeps
# the port with which it has started, though.
- name: Write the server URL
  template:
    src: bootstrap.yaml.j2
    dest: "{{ layout.config_dir }}/config.yaml.d/bootstrap.yaml"
    mode: "0600"
  vars:
    enter: true
    k3sup_join_setting: "{{ k3sup_join_file.content | default('') | b64decode | regex_replace('(?m)^#.*', '') | trim }}"
  when: >-
    not (k3sup_node.ready or k3sup_repaired is defined) or k3sup_join_setting is not match('server: [^ ]+$')
    or (not k3sup_setting('join_through_loadbalancer') | bool and k3sup_bootstrap.server_url is truthy
        and k3sup_join_setting.split(':') | last | regex_search('[0-9]+') != k3sup_bootstrap.server_url.split(':') | last)
  notify: restart the node
- name: Write the service unit
  template:
    src: "agent.{{ 'openrc' if ansible_facts.service_mgr == 'openrc' else 'service' }}.j2"
    dest: "{{ layout.unit_file }}"
    mode: "{{ '0755' if ansible_facts.service_mgr == 'openrc' else '0644' }}"
  notify: restart the node
- name: Remove the start limit
  import_tasks: unlimited-restarts.yml
- name: Write the service environment
  template:
    src: env.j2
    dest: "{{ layout.env_file }}"
    mode: "0600"
  no_log: true
  notify: restart the node
