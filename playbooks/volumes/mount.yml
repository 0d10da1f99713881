# Mounts `volume_backup.mount`, now and at each boot. `k3sup_volume_mount` is a copy that does not count as a secret.

- name: Mount the file system of the repository
  when: k3sup_volume_mount is defined
  block:
    - name: Check that the mount hides no files
      command:
        argv:
          - sh
          - -c
          - >-
            [ ! -d "$0" ] || mountpoint -q "$0" || [ -z "$(ls -A "$0")" ] ||
            { echo "$0 has files that the mount would hide; move them away" >&2; exit 1; }
          - "{{ k3sup_volume_mount.path }}"
      changed_when: false
      when: not ansible_check_mode
    - name: Mount the file system
      mount:
        path: "{{ k3sup_volume_mount.path }}"
        src: "{{ k3sup_volume_mount.src }}"
        fstype: "{{ k3sup_volume_mount.fstype }}"
        opts: "{{ [k3sup_volume_mount.opts, 'nofail'] | select | join(',') }}"
        state: mounted
