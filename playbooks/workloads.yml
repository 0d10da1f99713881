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
        workload_nodes: "{{ [node_name] if k3sup_node.has_kubelet else [] }}"
    - name: Set the labels and taints
      kube_nodes:
        nodes: "{{ ansible_play_hosts | map('extract', hostvars, 'workload_nodes') | flatten }}"
        state: labelled
      run_once: true
      delegate_to: "{{ workload_api_host }}"
      when: k3sup_api_servers | length > 0 or not ansible_check_mode
    - name: Apply the manifests
      kube_manifests:
        # `replace` and `remove` prune nothing.
        state: "{{ 'started' if k3sup_joining_hosts is defined else 'applied' }}"
        timeout: "{{ manifests_timeout | default(omit) }}"
      run_once: true
      delegate_to: "{{ workload_api_host }}"
      when: ansible_play_hosts | intersect(groups.servers) | length > 0
