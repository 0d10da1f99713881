# Starts or ends the scheduled backups of volumes (docs/operations/volumes.md).

- name: Set up the volume backups
  hosts: servers:agents
  tasks:
    - name: End the volume backups
      import_tasks: volumes/uninstall.yml
      when: k3sup_node.has_kubelet and volume_backup is not defined
    - name: Configure the volume backups
      include_tasks: volumes/configure.yml
      when: k3sup_volume_config is defined
