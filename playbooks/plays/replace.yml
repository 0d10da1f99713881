# Removes the old node from the cluster and moves its data to a backup directory. site.yml then joins the new node.
# The variables are those of remove.yml.

# A setting that the host cannot take must be found while the node is still in the cluster.
- name: Prepare the host
  hosts: "{{ leaving_host }}"
  any_errors_fatal: true
  tasks:
    - name: Apply the inventory's packages and kernel settings
      import_tasks: host-settings.yml

- import_playbook: plays/leave-cluster.yml

- name: Clean up the host
  hosts: "{{ leaving_host }}"
  tasks:
    - name: Look for the service unit
      stat:
        path: "{{ layout.unit_file }}"
        get_checksum: false
      register: unit
    - name: Prepare the stop of the containers
      import_tasks: record-stop-requests.yml
    - name: Stop the service
      service:
        name: "{{ layout.service }}"
        state: stopped
        enabled: false
      when: unit.stat.exists
    - name: Stop the volume backups
      service:
        name: k3sup-volumes
        state: stopped
        enabled: false
      when: volume_backup is defined
    - name: Stop the pods
      import_tasks: stop-pods.yml
      when: distribution != 'k3s'
    - name: End the containers gracefully
      import_tasks: end-containers.yml
      when: distribution == 'k3s'
    # The installed script may delete the content of mounted volumes (see k3s/uninstall.yml).
    - name: Stop the containers
      shell:
        cmd: eval "$(cat)"
        stdin: "{% include 'k3s/killall.sh.j2' %}"
        removes: "{{ layout.bin_dir }}/k3s-killall.sh"
      when: distribution == 'k3s'
    - name: Set the store aside
      import_tasks: set-store-aside.yml
    - name: Move the data to a backup directory
      command:
        argv: [mv, "{{ layout.data_dir }}/agent", "{{ layout.data_dir }}/agent-removed-{{ run.stamp }}"]
        removes: "{{ layout.data_dir }}/agent"
    # They describe the pods of the old node, and keep a kubelet with another policy from starting.
    - name: Remove the checkpoints of the kubelet
      file:
        path: "{{ ansible_facts.lab_root or '' }}/var/lib/kubelet/{{ item }}_manager_state"
        state: absent
      loop: [cpu, memory]
    # The node generates a new password when it rejoins.
    - name: Remove the node password
      file:
        path: "{{ ansible_facts.lab_root or '' }}/etc/rancher/node/password"
        state: absent
      when: distribution == 'k3s'
    # The new Node gets another subnet. A DaemonSet's pod may start before flannel has rewritten this file, and would
    # keep an address to which no other node has a route.
    - name: Remove the pod subnet of the old node
      file:
        path: "{{ ansible_facts.lab_root or '' }}/run/flannel/subnet.env"
        state: absent
      when: distribution == 'k3s'

- import_playbook: plays/delete-node.yml
