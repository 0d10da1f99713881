# The jobs that watch the snapshots (`snapshot.monitor`), or no more of them. K3s applies what is in its directory of manifests on whichever
# server leads, and forgets nothing when a file goes: its jobs are deleted before it, on every server that still has it.

- name: Directory of manifests
  file:
    path: "{{ layout.data_dir }}/server/manifests"
    state: directory
    mode: "0700"
  when: ((snapshot | default({})).monitor | default(false)) is truthy
- name: Jobs that watch the snapshots
  template:
    src: k3s/snapshot-monitor.yaml.j2
    dest: "{{ layout.data_dir }}/server/manifests/k3sup-snapshot-monitor.yaml"
    mode: "0600"
  when: ((snapshot | default({})).monitor | default(false)) is truthy
- name: No jobs that watch them
  when: ((snapshot | default({})).monitor | default(false)) is falsy
  block:
    - name: Were there any
      stat:
        path: "{{ layout.data_dir }}/server/manifests/k3sup-snapshot-monitor.yaml"
        get_checksum: false
      register: snapshot_monitor
    - name: Delete them
      command:
        argv:
          - "{{ layout.binary }}"
          - kubectl
          - --cache-dir=/dev/null
          - --kubeconfig
          - "{{ layout.config_dir }}/k3s.yaml"
          - --namespace
          - kube-system
          - delete
          - cronjobs,jobs
          - --selector=app.kubernetes.io/name=snapshot-monitor,app.kubernetes.io/managed-by=k3sup-rs
      register: jobs_gone
      changed_when: "'deleted' in jobs_gone.stdout"
      when: snapshot_monitor.stat.exists
    - name: And what K3s noted of the file
      command:
        argv:
          - "{{ layout.binary }}"
          - kubectl
          - --cache-dir=/dev/null
          - --kubeconfig
          - "{{ layout.config_dir }}/k3s.yaml"
          - --namespace
          - kube-system
          - delete
          - addons.k3s.cattle.io
          - k3sup-snapshot-monitor
          - --ignore-not-found
      register: addon_gone
      changed_when: "'deleted' in addon_gone.stdout"
      when: snapshot_monitor.stat.exists
    - name: The file
      file:
        path: "{{ layout.data_dir }}/server/manifests/k3sup-snapshot-monitor.yaml"
        state: absent
