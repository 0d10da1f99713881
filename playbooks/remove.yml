# First part of `k3sup-rs remove`. The command then runs site.yml without the node, which removes the references to it
# from the other hosts.
#
# Variables, in addition to those of site.yml:
#   leaving_node   the node's name in the cluster
#   leaving_host   its inventory host, or a pattern that matches nothing if it has none
#   doors          the servers that were ready when the run started

- name: Drain the node
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Drain the node
      import_tasks: drain-leaving.yml

- name: Remove the member from the cluster
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Keep the node from joining again
      import_tasks: removed-nodes.yml
      vars:
        list_server: "{{ inventory_hostname }}"
        nodes_to_refuse: ["{{ leaving_node }}"]
      when: inventory_hostname == doors | k3sup.remaining_server([leaving_host])
    - name: Remove the member
      import_tasks: take-out.yml

- name: Clean up the host
  hosts: "{{ leaving_host }}"
  tasks:
    - name: Remove the node
      import_tasks: remove-node.yml
    - name: Close the firewall ports
      import_tasks: firewall-close.yml
    - name: Remove the executor
      import_tasks: remove-executor.yml
  handlers:
    - name: Reload the service manager
      listen: units are gone
      service:
        daemon_reload: true

- name: Delete the node from the cluster
  hosts: servers
  tasks:
    - name: Delete the node
      import_tasks: forget-node.yml
