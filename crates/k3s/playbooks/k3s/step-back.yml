# Stops a server before its etcd member is removed, if the other servers have quorum without it. Otherwise its unit
# would restart K3s after the removal, and K3s would rejoin or, with `--cluster-init`, create a separate cluster.

- name: Stop the server before its removal
  vars:
    stores: "{{ servers | selectattr('store') | map(attribute='name') | list }}"
  when:
    - inventory_hostname in stores | intersect(doors)
    - stores | intersect(doors) | difference(ansible_play_hosts) | length * 2 > stores | length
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
