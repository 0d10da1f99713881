# Stops a host's K3s and removes everything that site.yml put there.

- name: Prepare the stop of the containers
  import_tasks: record-stop-requests.yml
- name: Stop the service
  service:
    name: "{{ layout.service }}"
    state: stopped
    enabled: false
- name: Remove the files that support the node
  import_tasks: remove-host-support.yml
- name: End the volume backups
  import_tasks: volumes/uninstall.yml
- name: End the containers gracefully
  import_tasks: end-containers.yml
- name: Look for the killall and uninstall scripts
  stat:
    path: "{{ layout.bin_dir }}/{{ item }}"
    get_checksum: false
  loop: [k3s-killall.sh, "{{ layout.service }}-uninstall.sh"]
  register: installed_scripts
- name: Undo the installation
  when: installed_scripts.results | selectattr('stat.exists') | list | length > 0
  block:
    # The scripts of K3s's installer and of earlier releases may delete the content of mounted volumes (k3s install.sh,
    # `do_unmount_and_remove` and `clean_mounted_directory`).
    - name: Install a killall script that stops at mount points
      template:
        src: k3s/killall.sh.j2
        dest: "{{ layout.bin_dir }}/k3s-killall.sh"
        mode: "0755"
    - name: Install an uninstall script that stops at mount points
      template:
        src: k3s/uninstall.sh.j2
        dest: "{{ layout.bin_dir }}/{{ layout.service }}-uninstall.sh"
        mode: "0755"
    - name: Run the uninstall script
      command:
        argv: ["{{ layout.bin_dir }}/{{ layout.service }}-uninstall.sh"]
        timeout: 1800
      environment:
        K3S_DATA_DIR: "{{ layout.data_dir }}"
      register: uninstallation
# This removes the leftovers of a partial installation, an older installation or an upgrade.
- name: Remove the data and the configuration
  command:
    argv: [sh, -s, "{{ layout.data_dir }}"]
    expand_argument_vars: false
    stdin: |
      {% include 'remove-tree.sh.j2' %}
      {% include 'k3s/remove-files.sh.j2' %}
      remove_data "$1"
      remove_configuration
      remove_entries {{ (layout.unit_file ~ '.d') | quote }} k3sup-mounts.conf k3sup-mounts.sh k3sup-needs-data.conf k3sup-passwd.conf k3sup-restarts.conf
      exit "$failed"
    timeout: 1800
  register: removal
  changed_when: "'removed ' in removal.stdout"
- name: Report what was removed and kept
  debug:
    msg: "{{ k3sup_report | join('; ') }}"
  vars:
    k3sup_report: >-
      {{ (uninstallation.stdout_lines | default([]) + removal.stdout_lines | default([]))
      | select('match', 'removed (?!/run/)|kept ') | unique | sort }}
  when: k3sup_report | length > 0
- name: Remove the node's files
  file:
    path: "{{ item }}"
    state: absent
  loop:
    - "{{ layout.unit_dir }}/{{ layout.service }}.service"
    - "{{ layout.unit_dir }}/{{ layout.service }}.service.env"
    - "{{ ansible_facts.lab_root or '' }}/etc/rancher/node"
    - "{{ layout.bin_dir }}/k3s-killall.sh"
    - "{{ layout.binary }}"
    - "{{ layout.binary }}.previous"
    - "{{ layout.binary }}.upgrading"
- name: Remove directories that are empty now
  command:
    argv:
      - sh
      - -c
      - rmdir "$0/etc/rancher" "$0/var/lib/rancher" "$0/var/lib/k3sup-rs/pending" "$0/var/lib/k3sup-rs" 2>/dev/null || true
      - "{{ ansible_facts.lab_root or '' }}"
  changed_when: false
