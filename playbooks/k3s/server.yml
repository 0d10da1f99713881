# Writes all of a server's configuration except the join configuration.

- name: Create the snapshot directory
  import_tasks: snapshot-directory.yml
  vars:
    k3sup_snapshot_path: "{{ k3s_config['etcd-snapshot-dir'] }}"
  when: k3s_config['etcd-snapshot-dir'] | default('') is truthy
- name: Write the configuration
  import_tasks: k3s/server-config.yml
- name: Create the drop-in directory
  file:
    path: "{{ layout.config_file }}.d"
    state: directory
    mode: "0755"
  when: k3s_adopted and (snapshot is defined or k3sup_bootstrap.action != 'none')
- name: Write the S3 snapshot configuration
  template:
    src: snapshot-s3.yaml.j2
    dest: "{{ layout.config_file }}.d/snapshot-s3.yaml"
    mode: "0600"
  no_log: true
  when: snapshot is defined and snapshot.s3 is defined
  notify: restart the node
- name: Remove the unused S3 configuration
  file:
    path: "{{ layout.config_file }}.d/snapshot-s3.yaml"
    state: absent
  when: snapshot is not defined or snapshot.s3 is not defined
  notify: restart the node
# An adopted server's own settings may name a file at this path.
- name: Remove the unused agent token
  file:
    path: "{{ layout.config_dir }}/agent-token"
    state: absent
  when: agent_token is not defined and not k3s_has_agent_token | default(false)
  notify: restart the node
- name: Configure the external datastore
  when: datastore_endpoint is defined and not k3s_adopted
  block:
    - name: Copy the datastore CA certificate
      copy:
        src: "{{ k3s_datastore.datastore_cafile }}"
        dest: "{{ layout.config_dir }}/datastore-ca.crt"
        mode: "0600"
      when: k3s_datastore.datastore_cafile | length > 0
      notify: restart the node
    - name: Copy the datastore client certificate
      copy:
        src: "{{ k3s_datastore.datastore_certfile }}"
        dest: "{{ layout.config_dir }}/datastore.crt"
        mode: "0600"
      when: k3s_datastore.datastore_certfile | length > 0
      notify: restart the node
    - name: Copy the datastore client key
      copy:
        src: "{{ k3s_datastore.datastore_keyfile }}"
        dest: "{{ layout.config_dir }}/datastore.key"
        mode: "0600"
      when: k3s_datastore.datastore_keyfile | length > 0
      no_log: true
      notify: restart the node
    - name: Write the datastore configuration
      template:
        src: k3s/datastore.yaml.j2
        dest: "{{ layout.config_file }}.d/datastore.yaml"
        mode: "0600"
      notify: restart the node
