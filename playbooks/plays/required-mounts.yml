# Prepares the nodes for a boot with nobody there.
#
# A node must not start on the empty directory below a disk that is late or missing. systemd does not wait for
# a mount with `nofail`, and its own `RequiresMountsFor` would give up for good after one timeout.

- name: Prepare the nodes for their next boot
  hosts: servers:agents
  vars:
    guard: "{{ layout.unit_file }}.d/k3sup-mounts"
    k3sup_datasets: "{{ k3sup_disks.stdout_lines | default([]) | select('match', 'zfs ') | map('regex_replace', '^zfs ', '') | list }}"
    k3sup_snapshots: "{{ (k3s_config | default(config) | default({}, true))['etcd-snapshot-dir'] | default('', true) if role == 'server' else '' }}"
  tasks:
    - name: Let the server end a drain that a power cut interrupts
      import_tasks: resume-service.yml
      when:
        - k3sup_node.has_api and not ansible_facts.lab_root and not k3s_adopted | default(false)
        # User data cannot bring the program of the service.
        - k3sup_is_user_data is not defined
    - name: Record the disks of the node
      when: ansible_facts.service_mgr == 'systemd' and not ansible_facts.lab_root
      block:
        # This read spares most hosts the next task, which needs the lock and a request of its own.
        - name: List the disks of /etc/fstab, of mount units and of ZFS
          k3sup_query:
            argv:
              - sh
              - -c
              - |
                {% include 'mounts.sh.j2' %}

                { cat /etc/fstab; echo; unit_entries true; echo MOUNTED; cat /proc/self/mounts; sed -n 's/^# zfs .*/& zfs/p' "$1" | cut -c 3-; } 2>/dev/null |
                awk '{ sub(/\/+$/, "", $2) } $0 == "MOUNTED" { mounted = 1 }
                    $1 ~ /^#/ || $2 !~ /^\/./ || $2 ~ /^\/(boot|efi|dev|proc|run|sys|tmp|usr)(\/|$)/ || $3 == "tmpfs" { next }
                    !mounted { declared[$2]; print $2 }
                    mounted && $3 == "zfs" && !($2 in declared) && $2 !~ /\/(kubelet|containerd|docker|\.zfs)\// { print "zfs " $2 }'
              - sh
              - "{{ guard }}.sh"
          register: k3sup_disks
        - name: Find the mounts that the node and its pods use
          command:
            argv: [sh, -s, "{{ guard }}.sh", "{{ k3sup_disks.stdout_lines | map('regex_replace', '^zfs ', '') | join(' ') }}"]
            stdin: "{% include 'find-mounts.sh.j2' %}"
            expand_argument_vars: false
          register: k3sup_mounts
          changed_when: false
          check_mode: false
          when: k3sup_disks.stdout_lines | default([]) | length > 0
        - name: Require the mounts at boot
          when: k3sup_mounts.stdout | default('') | length > 0 or (k3sup_mounts.stdout is defined and k3sup_snapshots is truthy)
          block:
            - name: Create the service's drop-in directory
              file:
                path: "{{ guard | dirname }}"
                state: directory
            - name: Write the check of the mounts
              template:
                src: require-mounts.sh.j2
                dest: "{{ guard }}.sh"
                mode: "0644"
            - name: Let the service wait for the mounts
              copy:
                content: |
                  # Written by k3sup-rs: the node does not start without the disks that it has used.
                  [Service]
                  ExecStartPre=+/bin/sh {{ (guard ~ '.sh') | quote_systemd_argument }}
                dest: "{{ guard }}.conf"
                mode: "0644"
              register: k3sup_mounts_drop_in
            # The check must not keep a working node from being restarted.
            - name: Pass the check for this boot
              copy:
                content: ""
                dest: /run/k3sup-mounts-passed
                mode: "0644"
              when: k3sup_mounts_drop_in.changed
            - name: Reload the service manager
              service:
                daemon_reload: true
              when: k3sup_mounts_drop_in.changed
