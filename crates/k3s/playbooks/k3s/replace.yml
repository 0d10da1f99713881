# What `k3sup-rs replace` does first with `distribution: k3s`; see replace.yml.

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
    - name: Is there a node
      stat:
        path: "{{ layout.unit_file }}"
        get_checksum: false
      register: unit
    - name: Stop it
      service:
        name: "{{ layout.service }}"
        state: stopped
        enabled: false
      when: unit.stat.exists
    - name: End its containers
      command:
        argv: ["{{ layout.bin_dir }}/k3s-killall.sh"]
        removes: "{{ layout.bin_dir }}/k3s-killall.sh"
    - name: Set its data aside
      command:
        argv: [mv, "{{ item }}", "{{ item }}-removed-{{ run.stamp }}"]
        removes: "{{ item }}"
      loop: ["{{ layout.data_dir }}/server/db", "{{ layout.data_dir }}/agent"]
    # The name gets a new password when the node joins anew.
    - name: Forget the password of the name
      file:
        path: "{{ ansible_facts.lab_root or '' }}/etc/rancher/node/password"
        state: absent

- name: Out of mind
  hosts: servers
  tasks:
    - name: Forget it
      when: inventory_hostname == (doors | difference([leaving_host]) | first)
      block:
        - name: Forget the node
          import_tasks: k3s/forget-node.yml
