# Stops a host's K3s and removes everything that site.yml put there.

- name: Stop the service
  service:
    name: "{{ layout.service }}"
    state: stopped
    enabled: false
# The installer's script finds the containers only if it is told the data directory.
- name: Stop the containers
  command:
    argv: ["{{ layout.bin_dir }}/k3s-killall.sh"]
    removes: "{{ layout.bin_dir }}/k3s-killall.sh"
  environment:
    K3S_DATA_DIR: "{{ layout.data_dir }}"
  failed_when: false
- name: Look for the uninstall script
  stat:
    path: "{{ layout.bin_dir }}/{{ layout.service }}-uninstall.sh"
    get_checksum: false
  register: uninstall_script
- name: Undo the installation
  when: uninstall_script.stat.exists
  block:
    - name: Look for mounts among K3s's files
      shell:
        cmd: |
          {% include 'k3s/remove-files.sh.j2' %}
          has_mounts {{ layout.data_dir | quote }} || has_mounts "$root/var/lib/rancher/k3s" || has_mounts "$root/var/lib/kubelet"
      changed_when: false
      failed_when: false
      check_mode: false
      register: mounts
    # The installer's script deletes what is on those mounts (k3s install.sh, `clean_mounted_directory`).
    - name: Install an uninstall script that stops at mount points
      template:
        src: k3s/uninstall.sh.j2
        dest: "{{ layout.bin_dir }}/{{ layout.service }}-uninstall.sh"
        mode: "0755"
      when: mounts.rc == 0
    - name: Run the uninstall script
      command:
        argv: ["{{ layout.bin_dir }}/{{ layout.service }}-uninstall.sh"]
# This removes the leftovers of a partial installation, an older installation or an upgrade.
- name: Remove the data and the configuration
  shell:
    cmd: |
      {% include 'k3s/remove-files.sh.j2' %}
      remove_data {{ layout.data_dir | quote }}
      remove_configuration
      exit "$failed"
    timeout: 1800
  register: removal
  changed_when: "'removed ' in removal.stdout"
- name: Report the mounts that were left alone
  debug:
    msg: "{{ removal.stdout_lines | select('match', 'kept ') | join('; ') }}"
  when: "'kept ' in removal.stdout | default('')"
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
