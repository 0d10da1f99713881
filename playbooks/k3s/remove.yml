# First part of `k3sup-rs remove` for `distribution: k3s`. See remove.yml.

- import_playbook: plays/leave-cluster.yml

- name: Clean up the host
  hosts: "{{ leaving_host }}"
  tasks:
    # This comes first because a removed server that still runs would rejoin.
    - name: Stop the service
      service:
        name: "{{ layout.service }}"
        state: stopped
        enabled: false
    - name: Close the firewall ports
      import_tasks: firewall-close.yml
    - name: Remove K3s
      import_tasks: k3s/uninstall.yml
    - name: Remove the executor
      import_tasks: remove-executor.yml

- import_playbook: plays/delete-node.yml
