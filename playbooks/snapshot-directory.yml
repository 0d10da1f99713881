# Creates `k3sup_snapshot_path`, because a node creates only its default directory (k3s pkg/etcd/snapshot.go, `snapshotDir`).

- name: Look for the snapshot directory
  stat:
    path: "{{ k3sup_snapshot_path }}"
    follow: true
    get_checksum: false
  register: k3sup_snapshot_dir
- name: Provide the snapshot directory
  when: not k3sup_snapshot_dir.stat.exists
  vars:
    tables: "{{ k3sup_mount_tables.results | map(attribute='content', default='') | map('b64decode') | list }}"
    target: "{{ k3sup_snapshot_target.stdout_lines | first | default(k3sup_snapshot_path, true) }}"
    declared: "{{ ([tables[0]] + k3sup_snapshot_target.stdout_lines[1:]) | join('\n') }}"
    unmounted: "{{ target | k3sup.missing_mount(declared, tables[1]) }}"
  block:
    # An entry may hold the password of a network share.
    - name: Read the mounts
      slurp:
        src: "{{ item }}"
      loop: [/etc/fstab, /proc/mounts]
      register: k3sup_mount_tables
      failed_when: false
      no_log: true
    - name: Resolve the links of the path, and list the mount units
      k3sup_query:
        argv:
          - sh
          - -c
          - |
            {% include 'mounts.sh.j2' %}

            target_and_units "$0"
          - "{{ k3sup_snapshot_path }}"
      register: k3sup_snapshot_target
    - name: Warn about the disk of the snapshot directory
      debug:
        msg: >-
          warning: the snapshot directory {{ k3sup_snapshot_path }} is not created, because {{ unmounted }} is not mounted.
          Snapshots fail until you mount it and run `k3sup-rs up`
      when: unmounted is truthy
    - name: Create the snapshot directory
      file:
        path: "{{ k3sup_snapshot_path }}"
        state: directory
        mode: "0700"
      when: unmounted is falsy
