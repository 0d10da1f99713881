# Writes all of a server's files except the token and the join configuration.

- name: Create the directories
  file:
    path: "{{ item }}"
    state: directory
    mode: "0700"
  loop:
    - "{{ layout.config_dir }}"
    - "{{ layout.config_dir }}/config.yaml.d"
    - "{{ layout.data_dir }}"
- name: Create the snapshot directory
  import_tasks: snapshot-directory.yml
  vars:
    k3sup_snapshot_path: "{{ config['etcd-snapshot-dir'] }}"
  when: config is defined and config['etcd-snapshot-dir'] | default('') is truthy
- name: Restrict access to an existing snapshot directory
  file:
    path: "{{ config['etcd-snapshot-dir'] }}"
    state: directory
    mode: "0700"
  when: k3sup_snapshot_dir.stat.exists | default(false)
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
- name: Write the configuration
  template:
    src: server.yaml.j2
    dest: "{{ layout.config_file }}"
    mode: "0600"
  notify: restart the node
- name: Write the S3 snapshot configuration
  template:
    src: snapshot-s3.yaml.j2
    dest: "{{ layout.config_dir }}/config.yaml.d/snapshot-s3.yaml"
    mode: "0600"
  no_log: true
  when: snapshot is defined and snapshot.s3 is defined
  notify: restart the node
- name: Remove the unused S3 configuration
  file:
    path: "{{ layout.config_dir }}/config.yaml.d/snapshot-s3.yaml"
    state: absent
  when: snapshot is not defined or snapshot.s3 is not defined
  notify: restart the node
# keepalived keeps that address until all servers have restarted, and a run may end before then. K3s forgets no SAN.
- name: Keep the previous virtual IP among the TLS SANs
  copy:
    content: "tls-san+: [{{ k3sup_vip_previous | quote_yaml }}]\n"
    dest: "{{ layout.config_dir }}/config.yaml.d/k3sup-previous-vip.yaml"
    mode: "0600"
  when: k3sup_vip_previous is defined
- name: Write the load balancer TLS SANs
  template:
    src: loadbalancer.yaml.j2
    dest: "{{ layout.config_dir }}/config.yaml.d/loadbalancer.yaml"
    mode: "0600"
  when: entry_names
  notify: restart the node
- name: Remove unused load balancer TLS SANs
  file:
    path: "{{ layout.config_dir }}/config.yaml.d/loadbalancer.yaml"
    state: absent
  when: not entry_names
  notify: restart the node
- name: Write the agent token
  copy:
    content: "{{ agent_token }}\n"
    dest: "{{ layout.config_dir }}/agent-token"
    mode: "0600"
  when: agent_token is defined
  notify: restart the node
- name: Remove the unused agent token
  file:
    path: "{{ layout.config_dir }}/agent-token"
    state: absent
  when: agent_token is not defined
  notify: restart the node
- name: Write the service unit
  template:
    src: "server.{{ 'openrc' if ansible_facts.service_mgr == 'openrc' else 'service' }}.j2"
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
