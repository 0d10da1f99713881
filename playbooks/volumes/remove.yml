# Undoes volumes/configure.yml. The repository stays.

- name: Stop the volume backups
  service:
    name: k3sup-volumes
    state: stopped
    enabled: false
# restic goes last: it tells the next run that something is left.
- name: Remove the files of the volume backups
  file:
    path: "{{ item }}"
    state: absent
  loop:
    - "{{ layout.unit_dir }}/k3sup-volumes{{ '' if ansible_facts.service_mgr == 'openrc' else '.service' }}"
    - "{{ ansible_facts.lab_root or '' }}/var/lib/k3sup-volumes"
    - "{{ layout.bin_dir }}/k3sup-volumes"
    - "{{ layout.bin_dir }}/k3sup-restic"
- name: Reload the service manager
  service:
    daemon_reload: true
