# Ends the volume backups of a host that has them.

- name: Look for the volume backups
  stat:
    path: "{{ layout.bin_dir }}/k3sup-restic"
    get_checksum: false
  register: k3sup_restic_file
- name: Remove the volume backups
  include_tasks: volumes/remove.yml
  when: k3sup_restic_file.stat.exists
