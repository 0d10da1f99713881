# What `k3sup-rs replace` does first: the node that was leaves, and its data is set aside. site.yml then lets the new one join.
#
# The variables are those of remove.yml.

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
    - name: Set its data aside
      command:
        argv: [mv, "{{ item }}", "{{ item }}-removed-{{ run.stamp }}"]
        removes: "{{ item }}"
      loop: ["{{ layout.data_dir }}/server/db", "{{ layout.data_dir }}/agent"]

- name: Out of mind
  hosts: servers
  tasks:
    - name: Its node
      member:
        state: forgotten
        node: "{{ leaving_node }}"
      when: inventory_hostname == (doors | difference([leaving_host]) | first)
