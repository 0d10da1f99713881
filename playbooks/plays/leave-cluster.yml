# Drains `leaving_node` and removes its etcd member. The variables are those of remove.yml.

- name: Drain the node
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Drain the node
      import_tasks: drain-leaving.yml

- name: Take the node out of service
  hosts: "{{ leaving_host }}"
  any_errors_fatal: true
  tasks:
    - name: Remove the virtual IP
      include_tasks: virtual-ip/remove.yml
      when: k3sup_vip_installed is defined
    - name: Stop the server before its removal
      import_tasks: k3s/stop-leaving-server.yml
      when: distribution == 'k3s'

- name: Remove the member from the cluster
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Keep the node from joining again
      import_tasks: removed-nodes.yml
      vars:
        list_server: "{{ inventory_hostname }}"
        nodes_to_refuse: ["{{ leaving_node }}"]
      when: distribution != 'k3s' and inventory_hostname == k3sup_ready_servers | k3sup.remaining_server([leaving_host])
    - name: Remove the member
      import_tasks: remove-etcd-member.yml
