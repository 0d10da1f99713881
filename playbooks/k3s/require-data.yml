# Keeps an adopted server from creating an empty cluster if it boots without its data. Its own flags, such as
# `--cluster-init`, stay as they are, so its service checks for the data instead.
#
# Like the cluster's identity, this is a record and no change of the node. K3s's uninstall script deletes that identity,
# which ends the check.

- name: Look for the check of the server's data
  stat:
    path: "{{ layout.unit_file }}.d/k3sup-needs-data.conf"
    get_checksum: false
  register: k3sup_data_check
- name: Let the service start only with its data
  when: not k3sup_data_check.stat.size | default(0) and not ansible_check_mode
  vars:
    store: "{{ layout.data_dir }}/server/db"
    identity: "{{ ansible_facts.lab_root | default('', true) }}/etc/rancher/k3s/k3sup-identity.json"
    script: >-
      [ -d {{ store | quote }} ] || [ ! -e {{ identity | quote }} ] ||
      { echo error: the data of this server is missing from {{ store | quote }} >&2; exit 1; }
  block:
    - name: Create the service's drop-in directory
      file:
        path: "{{ layout.unit_file }}.d"
        state: directory
      changed_when: false
    - name: Write the check of the server's data
      copy:
        content: |
          # Written by k3sup-rs: without its data, this server could create an empty cluster.
          [Service]
          ExecStartPre=/bin/sh -c {{ script | quote_systemd_argument }}
        dest: "{{ layout.unit_file }}.d/k3sup-needs-data.conf"
        mode: "0644"
      changed_when: false
    - name: Reload the service manager
      service:
        daemon_reload: true
      changed_when: false
