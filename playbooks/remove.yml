# First part of `k3sup-rs remove`. The command then runs site.yml without the node, which removes the references to it
# from the other hosts.
#
# Variables, in addition to those of site.yml:
#   leaving_node   the node's name in the cluster
#   leaving_host   its inventory host, or a pattern that matches nothing if it has none
#   k3sup_kept_paths   the directories of its volumes

- import_playbook: plays/leave-cluster.yml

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

- import_playbook: plays/delete-node.yml
