# Deletes the cluster's records of `leaving_node`, once it has stopped. The variables are those of remove.yml.

- name: Delete the node from the cluster
  hosts: servers
  tasks:
    - name: Delete the node
      import_tasks: delete-node-records.yml
      when: distribution != 'k3s'
    - name: Delete the node and its password
      import_tasks: k3s/delete-node-records.yml
      when: distribution == 'k3s' and inventory_hostname == k3sup_ready_servers | k3sup.remaining_server([leaving_host])
