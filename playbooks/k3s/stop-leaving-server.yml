# Stops a server before its etcd member is removed, if the other servers have quorum without it. If they do not, callers
# must stop it directly after the removal: its unit restarts K3s, which then rejoins or, with `--cluster-init`, creates a
# separate cluster.

- name: Stop the server before its removal
  vars:
    voters: "{{ servers | selectattr('store') | map(attribute='name') | list }}"
  when: inventory_hostname in voters | intersect(k3sup_ready_servers)
  block:
    - name: Transfer leadership
      member:
        state: follower
        node: "{{ inventory_hostname }}"
    - name: Stop the service
      service:
        name: "{{ layout.service }}"
        state: stopped
        enabled: false
      when: voters | k3sup.has_quorum_without(ansible_play_hosts, ready=k3sup_ready_servers)
