# Precedes the stop of a node whose containers stop-containers.sh.j2 will end. Without a runtime that answers, they get SIGTERM.

- name: Ask the runtime how the containers are to stop
  command:
    argv: [/proc/self/exe, host-task, record-stop-requests, "/run/{{ 'k3s' if distribution == 'k3s' else 'k3sup' }}/containerd/containerd.sock"]
  changed_when: false
  failed_when: false
  when: not ansible_facts.lab_root and role != 'loadbalancer'
