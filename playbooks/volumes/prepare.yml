# Lets a host without a node reach its repository. Other hosts get new files one at a time, with a restart.

- name: Look for the node's service
  stat:
    path: "{{ layout.unit_file }}"
    get_checksum: false
  register: k3sup_unit_file
- name: Prepare a new host for restic
  when: not k3sup_unit_file.stat.exists
  block:
    - name: Write the inventory's files
      import_tasks: host-files.yml
    - name: Mount the repository
      import_tasks: volumes/mount.yml
    - name: Install restic
      import_tasks: volumes/restic.yml
    - name: Look for the backups of an earlier cluster
      import_tasks: volumes/inspect.yml
      vars:
        inspection_flags: [--new-cluster]
      when: k3sup_creates_cluster is defined and not run.allows_empty_cluster
