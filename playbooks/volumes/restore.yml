# `k3sup_volume_restore` is the request, with the node's volumes and credentials.

- name: Look for the configuration of the volume backups
  stat:
    path: "{{ ansible_facts.lab_root or '' }}/var/lib/k3sup-volumes/config.json"
    get_checksum: false
  register: k3sup_volume_file
# A node that is only stopped must start even if the repository is down.
- name: Restore the files on a new host
  when: not k3sup_volume_file.stat.exists or inventory_hostname in k3sup_joining_hosts | default([])
  block:
    - name: Install restic
      import_tasks: volumes/restic.yml
    - name: Restore the files that the volumes lack
      command:
        argv: [/proc/self/exe, host-task, restore-volumes]
        stdin: "{{ k3sup_volume_restore }}"
        timeout: 604800
      register: k3sup_volume_report
    - name: Report the volumes
      debug:
        msg: "{{ k3sup_volume_report.stdout }}"
      when: not ansible_check_mode and k3sup_volume_report.stdout | length > 0
