# First part of `k3sup-rs remove` for `distribution: k3s`. See remove.yml.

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
    - name: Stop the server before its removal
      import_tasks: k3s/step-back.yml

- name: Remove the member from the cluster
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Remove the member
      import_tasks: take-out.yml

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

- name: Delete the node from the cluster
  hosts: servers
  tasks:
    - name: Delete the node through a remaining server
      when: inventory_hostname == doors | k3sup.remaining_server([leaving_host])
      block:
        - name: Delete the node and its password
          import_tasks: k3s/forget-node.yml
