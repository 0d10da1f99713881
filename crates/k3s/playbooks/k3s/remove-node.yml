# Takes a node out of a cluster that goes on without it, stops it, and removes everything that site.yml put on the host.

- name: Take the node out of the cluster that goes on
  when: not run.ends_cluster
  block:
    - name: A server stays
      fail:
        msg: no server would be left; to end the cluster, reset all its servers and agents in one run
      when: groups.servers | difference(ansible_play_hosts_all) | length == 0
    - name: Step back
      import_tasks: k3s/step-back.yml
    - name: Its member
      member:
        state: absent
        node: "{{ inventory_hostname }}"
      delegate_to: "{{ groups.servers | difference(ansible_play_hosts) | first }}"
      when: role == 'server'
    - name: Its node
      command:
        argv:
          - "{{ hostvars[item].layout.binary }}"
          - kubectl
          - --cache-dir=/dev/null
          - --kubeconfig
          - "{{ hostvars[item].layout.config_dir }}/k3s.yaml"
          - delete
          - node
          - "{{ node_name }}"
          - --ignore-not-found
      delegate_to: "{{ groups.servers | difference(ansible_play_hosts) | first }}"
      loop: "{{ [groups.servers | difference(ansible_play_hosts) | first] }}"
      when: role == 'agent'
- name: Off the host
  import_tasks: k3s/uninstall.yml
