# Applies the inventory's labels, taints and manifests. `workload_servers` are the servers whose API is available.
#
# A restore skips this: it runs site.yml on a few hosts at a time, and returns the objects of its snapshot.

- name: Apply the inventory's objects
  when: k3sup_api_servers is defined and workload_servers | length > 0 and not run.past_fence
  vars:
    # In check mode, a server that has yet to start or join has no API.
    workload_api_host: "{{ (workload_servers | select('in', k3sup_api_servers) | list + workload_servers) | first }}"
  block:
    - name: List the nodes that run pods
      set_fact:
        workload_nodes: "{{ [k3sup_node_name] if k3sup_node.has_kubelet else [] }}"
        workload_new_nodes: "{{ [k3sup_node_name] if k3sup_node.has_kubelet and not k3sup_node.registered else [] }}"
    - name: Set the labels and taints
      kube_nodes:
        nodes: "{{ ansible_play_hosts | map('extract', hostvars, 'workload_nodes') | flatten }}"
        state: labelled
      run_once: true
      delegate_to: "{{ workload_api_host }}"
      when: k3sup_api_servers | length > 0 or not ansible_check_mode
    # The scheduler never moves a pod, so replicas would stay on the nodes that were Ready first. Without a network plugin of
    # the node's own, a chart may be what makes them Ready. Later tasks report a node that stays behind.
    - name: Let the new nodes accept pods
      run_once: true
      delegate_to: "{{ workload_api_host }}"
      vars:
        new_nodes: "{{ ansible_play_hosts | map('extract', hostvars, 'workload_new_nodes') | flatten }}"
        lacks_plugin: "{{ kubernetes_node is defined and k3sup_setting('cni') == 'none' }}"
      when:
        - new_nodes | length > 0 and not ansible_check_mode and ansible_play_hosts | intersect(groups.servers) | length > 0
        - (manifests is defined or charts is defined) and not (lacks_plugin and charts is defined)
      block:
        - name: Start the network plugin
          kube_manifests:
            state: infrastructure
          when: lacks_plugin
        - name: Wait until the new nodes accept pods
          kube_nodes:
            nodes: "{{ new_nodes }}"
            state: ready
            timeout: 120
          failed_when: false
    - name: Apply the manifests
      kube_manifests:
        # `replace` and `remove` prune nothing.
        state: "{{ 'started' if k3sup_joining_hosts is defined else 'applied' }}"
        timeout: "{{ manifests_timeout | default(omit) }}"
      run_once: true
      delegate_to: "{{ workload_api_host }}"
      when: ansible_play_hosts | intersect(groups.servers) | length > 0
    # With --limit, the nodes of the applications may still be stopped.
    - name: Finish the start of a stopped cluster
      when:
        - not k3sup_ready_servers and inventory_hostname in workload_servers and k3sup_bootstrap.action not in ['init', 'join']
        - not ansible_check_mode and not run.keeps_changes and ansible_limit is not defined
      block:
        - name: Look for the service that lifts the cordons
          stat:
            path: "{{ layout.unit_dir }}/k3sup-resume{{ '' if ansible_facts.service_mgr == 'openrc' else '.service' }}"
            get_checksum: false
          register: k3sup_resume_unit
        - name: Resume the applications
          include_tasks: resume-applications.yml
          when:
            - k3sup_resume_unit.stat.exists
            - >-
              inventory_hostname == workload_servers | map('extract', hostvars) | selectattr('k3sup_resume_unit', 'defined')
              | selectattr('k3sup_resume_unit.stat', 'defined') | selectattr('k3sup_resume_unit.stat.exists')
              | map(attribute='inventory_hostname') | first
