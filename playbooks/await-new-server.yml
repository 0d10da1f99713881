# Waits for Kubernetes on a new server, if site.yml has moved on as soon as that server could vote.

- name: Wait until the server is ready
  ready:
    timeout: "{{ k3sup_timeout('ready') }}"
    fail_on_crash: true
  any_errors_fatal: true
  when: k3sup_vote.status | default(0) == 200
