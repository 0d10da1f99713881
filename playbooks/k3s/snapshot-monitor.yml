# Installs or removes the snapshot monitor jobs (`snapshot.monitor`). K3s applies the manifest directory of whichever
# server is the leader, and does not delete resources when their manifest is removed. The jobs are therefore deleted
# before the manifest, on every server that still has it.

- name: Create the manifest directory
  file:
    path: "{{ layout.data_dir }}/server/manifests"
    state: directory
    mode: "0700"
  when: k3sup_setting('snapshot.monitor') is truthy
- name: Write the snapshot monitor manifest
  template:
    src: k3s/snapshot-monitor.yaml.j2
    dest: "{{ layout.data_dir }}/server/manifests/k3sup-snapshot-monitor.yaml"
    mode: "0600"
  when: k3sup_setting('snapshot.monitor') is truthy
- name: Remove the snapshot monitor
  when: k3sup_setting('snapshot.monitor') is falsy
  block:
    - name: Look for the monitor manifest
      stat:
        path: "{{ layout.data_dir }}/server/manifests/k3sup-snapshot-monitor.yaml"
        get_checksum: false
      register: snapshot_monitor
    - name: Delete the monitor jobs
      kube_object:
        path: "/apis/batch/v1/namespaces/kube-system/{{ item }}?labelSelector={{ selector | urlencode }}&propagationPolicy=Background"
        state: absent
      vars:
        selector: app.kubernetes.io/name=snapshot-monitor,app.kubernetes.io/managed-by=k3sup-rs
      loop: [cronjobs, jobs]
      when: snapshot_monitor.stat.exists
    - name: Delete the monitor's Addon resource
      kube_object:
        path: /apis/k3s.cattle.io/v1/namespaces/kube-system/addons/k3sup-snapshot-monitor
        state: absent
      when: snapshot_monitor.stat.exists
    - name: Remove the monitor manifest
      file:
        path: "{{ layout.data_dir }}/server/manifests/k3sup-snapshot-monitor.yaml"
        state: absent
