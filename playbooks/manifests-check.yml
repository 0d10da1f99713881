# Lets a running cluster validate the inventory's manifests in a dry run, before anything is changed.

- name: Validate the manifests
  kube_manifests:
    state: valid
  run_once: true
  delegate_to: "{{ k3sup_api_servers | first }}"
  when: k3sup_api_servers | default([]) | length > 0 and not run.past_fence
