# Ends the upgrade of a node that has started with its new release.

- name: Mark the upgrade as finished
  file:
    path: "{{ layout.binary }}.upgrading"
    state: absent
- name: Remove the previous Kubernetes release
  file:
    path: "{{ kubernetes_node.releases_dir }}/{{ kubernetes_source.current }}"
    state: absent
  when: new_kubernetes | default(false) and kubernetes_source.current is string
