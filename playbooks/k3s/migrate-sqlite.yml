# Makes a stopped server copy its SQLite database to etcd at its next start.

- name: Prepare the migration
  block:
    - name: Back up the SQLite database
      command:
        argv:
          - cp
          - -a
          - "{{ layout.data_dir }}/server/db/."
          - "{{ layout.data_dir }}/server/db-sqlite-{{ run.stamp }}"
        creates: "{{ layout.data_dir }}/server/db-sqlite-{{ run.stamp }}"
    - name: Create the drop-in directory
      file:
        path: "{{ layout.config_file }}.d"
        state: directory
        mode: "0755"
    - name: Write the cluster-init configuration
      template:
        src: k3s/bootstrap.yaml.j2
        dest: "{{ layout.config_file }}.d/bootstrap.yaml"
        mode: "0600"
      vars:
        enter: true
  rescue:
    - name: Remove this run's backup of the SQLite database
      file:
        path: "{{ layout.data_dir }}/server/db-sqlite-{{ run.stamp }}"
        state: absent
    - name: "{{ ansible_failed_task.name }}"
      fail:
        msg: the server stays on SQLite
