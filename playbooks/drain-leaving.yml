# Drains `leaving_node` through a server that remains, and waits until its workloads are ready on other nodes. A node
# that is down cannot stop its pods, so it is not drained.

- name: Drain the node
  kube_maintenance:
    node: "{{ leaving_node }}"
    state: started
    leaves: true
    timeout: "{{ hostvars[leaving_host].drain_timeout | default(omit) }}"
    selector: "{{ hostvars[leaving_host].drain_selector | default(omit) }}"
    force: "{{ hostvars[leaving_host].drain_force | default(omit) }}"
    grace_period: "{{ hostvars[leaving_host].drain_grace_period | default(omit) }}"
    ready_timeout: "{{ hostvars[leaving_host].drain_ready_timeout | default(omit) }}"
  when:
    # A caller that has `remaining_api_server` delegates to it.
    - remaining_api_server is defined or inventory_hostname == k3sup_api_servers | default([]) | k3sup.remaining_server([leaving_host])
    - leaving_host in groups.all and hostvars[leaving_host].k3sup_node.ready and hostvars[leaving_host].k3sup_node.has_kubelet
    - k3sup_setting('drain', hostvars[leaving_host]) | bool
