# First part of `k3sup-rs replace` for `distribution: k3s`. See replace.yml.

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
    # The installed script may delete the content of mounted volumes (see uninstall.yml).
    - name: Stop the containers
      shell:
        cmd: eval "$(cat)"
        stdin: "{% include 'k3s/killall.sh.j2' %}"
        removes: "{{ layout.bin_dir }}/k3s-killall.sh"
    - name: Move the data to a backup directory
      command:
        argv: [mv, "{{ item }}", "{{ item }}-removed-{{ run.stamp }}"]
        removes: "{{ item }}"
      loop: ["{{ layout.data_dir }}/server/db", "{{ layout.data_dir }}/agent"]
    # The node generates a new password when it rejoins.
    - name: Remove the node password
      file:
        path: "{{ ansible_facts.lab_root or '' }}/etc/rancher/node/password"
        state: absent

- name: Delete the node from the cluster
  hosts: servers
  tasks:
    - name: Delete the node through a remaining server
      when: inventory_hostname == doors | k3sup.remaining_server([leaving_host])
      block:
        - name: Delete the node and its password
          import_tasks: k3s/forget-node.yml
