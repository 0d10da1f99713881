# Gives a new or replaced host the files of its volumes before its node starts (docs/operations/volumes.md).

- name: Restore the volumes
  hosts: servers:agents
  tasks:
    - name: Restore the missing files
      include_tasks: volumes/restore.yml
      when: k3sup_volume_restore is defined
