# Lets systemd restart the node for as long as it fails, for example until its address arrives after a power cut. By default
# systemd gives up after five starts in ten seconds, and the starts that the virtual IP's unit requests count too.
#
# A drop-in also covers a unit that K3s's installer or the user wrote, and a running node gets it without a restart.

- name: Remove the start limit of the service
  when: ansible_facts.service_mgr != 'openrc' and (not k3s_adopted | default(false) or api_vip is defined)
  block:
    - name: Create the service's drop-in directory
      file:
        path: "{{ layout.unit_file }}.d"
        state: directory
    - name: Let the service restart without a limit
      copy:
        content: |
          # Written by k3sup-rs: a node that cannot start now may be able to later.
          [Unit]
          StartLimitIntervalSec=0
        dest: "{{ layout.unit_file }}.d/k3sup-restarts.conf"
        mode: "0644"
      register: k3sup_restart_drop_in
    - name: Reload the service manager
      service:
        daemon_reload: true
      when: k3sup_restart_drop_in.changed
