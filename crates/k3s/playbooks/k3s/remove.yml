# First part of `k3sup-rs remove` for `distribution: k3s`. See remove.yml.

- name: Drain the node
  hosts: servers
  tasks:
    # A failed drain is ignored: pods that cannot be evicted are terminated with the node.
    - name: Drain the node
      command:
        argv:
          - "{{ layout.binary }}"
          - kubectl
          - --cache-dir=/dev/null
          - --kubeconfig
          - "{{ layout.config_dir }}/k3s.yaml"
          - drain
          - "{{ leaving_node }}"
          - --ignore-daemonsets
          - --delete-emptydir-data
          - --force
          - "--timeout={{ drain_timeout | default('120s') }}"
        timeout: 600
      failed_when: false
      when: >-
        inventory_hostname == (doors | difference([leaving_host]) | first) and leaving_host in groups.all
        and hostvars[leaving_host].node.ready and drain | default(true) | bool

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
      when: inventory_hostname == (doors | difference([leaving_host]) | first)
      block:
        - name: Delete the node and its password
          import_tasks: k3s/forget-node.yml
