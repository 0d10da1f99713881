# Prepares the rollback of an upgrade. The marker `….upgrading` exists while the upgrade is in progress. During that time,
# `….previous` is the binary to roll back to, the link `previous` names the Kubernetes release to roll back to, and the node
# may be running either version.

# A marker is stale if the node runs well on a binary other than the target: `up` finished that upgrade, or it was
# abandoned.
- name: Keep the previous binary
  copy:
    remote_src: true
    src: "{{ layout.binary }}"
    dest: "{{ layout.binary }}.previous"
    mode: "0755"
  when: &keeps_previous not upgrade_marker.stat.exists or (k3sup_node.ready and differs)
- name: Keep the previous Kubernetes release
  file:
    src: "{{ kubernetes_source.current }}"
    path: "{{ kubernetes_node.releases_dir }}/previous"
    state: link
    force: true
    follow: false
  when: [kubernetes_source is defined, *keeps_previous]
- name: Mark the upgrade as in progress
  file:
    path: "{{ layout.binary }}.upgrading"
    state: touch
    access_time: preserve
    modification_time: preserve
    mode: "0600"
