# What `k3sup-rs remove` does first with `distribution: k3s`; see remove.yml.

- name: Out of work
  hosts: servers
  tasks:
    # What cannot move ends with the node.
    - name: Move its work elsewhere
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

- name: Out of service
  hosts: "{{ leaving_host }}"
  any_errors_fatal: true
  tasks:
    - name: Step back
      import_tasks: k3s/step-back.yml

- name: Out of the cluster
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Take it out
      import_tasks: take-out.yml

- name: Off its host
  hosts: "{{ leaving_host }}"
  tasks:
    - name: The firewall
      import_tasks: firewall-close.yml
    - name: Remove K3s
      import_tasks: k3s/uninstall.yml
    - name: Remove the executor
      import_tasks: remove-executor.yml

- name: Out of mind
  hosts: servers
  tasks:
    - name: Forget it
      when: inventory_hostname == (doors | difference([leaving_host]) | first)
      block:
        - name: Forget the node
          import_tasks: k3s/forget-node.yml
