# First part of `k3sup-rs replace`: removes the old node from the cluster and moves its data to a backup directory.
# site.yml then joins the new node.
#
# The variables are those of remove.yml.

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
    - name: Look for the service unit
      stat:
        path: "{{ layout.unit_file }}"
        get_checksum: false
      register: unit
    - name: Stop the service
      service:
        name: "{{ layout.service }}"
        state: stopped
        enabled: false
      when: unit.stat.exists
    - name: Stop the pods
      import_tasks: stop-pods.yml
    - name: Move the data to a backup directory
      command:
        argv: [mv, "{{ item }}", "{{ item }}-removed-{{ run.stamp }}"]
        removes: "{{ item }}"
      loop: ["{{ layout.data_dir }}/server/db", "{{ layout.data_dir }}/agent"]

- name: Delete the node from the cluster
  hosts: servers
  tasks:
    - name: Delete the node
      import_tasks: forget-node.yml
