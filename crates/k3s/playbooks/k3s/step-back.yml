# Stops a server before its member is removed, if the others have a quorum without it. A K3s that loses its member is
# started again by its unit, and then joins anew or, with `--cluster-init`, begins a cluster of its own.

- name: Step back
  vars:
    stores: "{{ servers | selectattr('store') | map(attribute='name') | list }}"
  when:
    - inventory_hostname in stores | intersect(doors)
    - stores | intersect(doors) | difference(ansible_play_hosts) | length * 2 > stores | length
  block:
    - name: Another leads
      member:
        state: follower
        node: "{{ inventory_hostname }}"
    - name: Stop it
      service:
        name: "{{ layout.service }}"
        state: stopped
        enabled: false
