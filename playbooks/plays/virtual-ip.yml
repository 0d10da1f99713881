# Gives the servers the virtual IP `api_vip`, or takes it away (docs/guide/virtual-ip.md).
#
#   k3sup_vip             this server's keepalived instance: address, port, interface, source, source_interface, peers,
#                         router_id, priority, must_restart and was_down
#   k3sup_vip_installed   defined if the server had files of the virtual IP when the run started
#   k3sup_vip_previous    the address in those files, if it is no longer `api_vip`

- name: Set up the virtual IP
  hosts: servers
  tasks:
    - name: Remove the virtual IP
      include_tasks: virtual-ip/remove.yml
      when: k3sup_vip_installed is defined and api_vip is not defined
    - name: Configure the virtual IP
      include_tasks: virtual-ip/configure.yml
      when: k3sup_vip is defined
  handlers:
    - name: Reload the virtual IP's configuration
      listen: reload the virtual IP
      service:
        name: k3sup-vip
        state: "{{ 'restarted' if k3sup_vip.was_down else 'reloaded' }}"
      when: k3sup_vip is defined and k3sup_vip_installed is defined and not k3sup_vip_restarts | default(false) | bool
