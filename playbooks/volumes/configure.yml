# Runs the service k3sup-volumes with the configuration `k3sup_volume_config`.

# A server without pods needs it too, to list the backups of a dead node.
- name: Install restic
  import_tasks: volumes/restic.yml
- name: Start the volume backups
  when: k3sup_node.has_kubelet
  # A restore must finish, also if its keys can only read the repository.
  ignore_errors: "{{ run.past_fence }}"
  vars:
    volumes_dir: "{{ ansible_facts.lab_root or '' }}/var/lib/k3sup-volumes"
    has_openrc: "{{ ansible_facts.service_mgr == 'openrc' }}"
    rbac: rbac.authorization.k8s.io
    api_hosts: "{{ servers | selectattr('api') | map(attribute='name') | select('in', ansible_play_hosts + k3sup_ready_servers) | list }}"
  block:
    - name: Let the nodes list the volumes
      kube_object:
        path: "/apis/{{ rbac }}/v1/{{ item.kind | lower }}s/k3sup-volumes"
        state: present
        definition: "{{ item | combine({'apiVersion': rbac ~ '/v1', 'metadata': {'name': 'k3sup-volumes'}}) }}"
      loop:
        - kind: ClusterRole
          rules: [{verbs: [list], apiGroups: [""], resources: [persistentvolumes, persistentvolumeclaims]}]
        - kind: ClusterRoleBinding
          subjects: [{kind: Group, apiGroup: "{{ rbac }}", name: "system:nodes"}]
          roleRef: {kind: ClusterRole, apiGroup: "{{ rbac }}", name: k3sup-volumes}
      loop_control:
        label: "{{ item.kind }}"
      delegate_to: "{{ api_hosts | first }}"
      when:
        - api_hosts | length > 0 and (k3sup_api_servers | default([]) | length > 0 or not ansible_check_mode)
        - >-
          inventory_hostname == ansible_play_hosts | map('extract', hostvars) | selectattr('volume_backup', 'defined')
          | selectattr('k3sup_node.has_kubelet') | map(attribute='inventory_hostname') | first
    - name: Create the directory of the volume backups
      file:
        path: "{{ volumes_dir }}"
        state: directory
        mode: "0700"
    - name: Install the program of the volume backups
      binary:
        path: "{{ layout.bin_dir }}/k3sup-volumes"
      register: volumes_binary
    - name: Mount the repository
      import_tasks: volumes/mount.yml
    - name: Check the repository's disk
      import_tasks: volumes/inspect.yml
      vars:
        inspection_flags: []
      when: volume_backup.repository is match('/|local:')
    # Settings that do not open the repository never replace working ones.
    - name: Test and write the configuration of the volume backups
      copy:
        content: "{{ k3sup_volume_config }}\n"
        dest: "{{ volumes_dir }}/config.json"
        mode: "0600"
        validate: /proc/self/exe host-task open-repository %s
      register: volumes_config
    - name: Write the service unit of the volume backups
      template:
        src: "volumes.{{ 'openrc' if has_openrc else 'service' }}.j2"
        dest: "{{ layout.unit_dir }}/k3sup-volumes{{ '' if has_openrc else '.service' }}"
        mode: "{{ '0755' if has_openrc else '0644' }}"
      register: volumes_unit
    - name: Renew the links of the service unit
      command:
        argv: [systemctl, reenable, k3sup-volumes]
      when: volumes_unit is changed and not has_openrc and not ansible_facts.lab_root and not ansible_check_mode
    - name: Start and enable the volume backups
      service:
        name: k3sup-volumes
        state: "{{ 'restarted' if [volumes_binary, volumes_config, volumes_unit] | select('changed') | list else 'started' }}"
        enabled: true
      when: volumes_config is not failed
