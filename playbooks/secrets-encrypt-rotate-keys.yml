# Implements `k3sup-rs secrets-encrypt rotate-keys`. In each stage, the first server changes the keys in the store, and every
# server restarts its Kubernetes programs. A server refuses a stage until all have completed the previous one, and keeps the
# old key while any stored object needs it.

- import_playbook: plays/check-servers.yml

- name: Add the new key, one server at a time
  hosts: servers
  serial: 1
  any_errors_fatal: true
  vars:
    k3sup_rotation:
      name: Decrypt with both keys
      arguments: [secrets-encrypt, rotate-keys, --stage, add]
  tasks:
    - name: Reload the node
      node_disruption: {kind: reload, apply: rotate-on-node.yml}

- name: Switch to the new key, one server at a time
  hosts: servers
  serial: 1
  any_errors_fatal: true
  vars:
    k3sup_rotation:
      name: Encrypt with the new key
      arguments: [secrets-encrypt, rotate-keys, --stage, switch]
  tasks:
    - name: Reload the node
      node_disruption: {kind: reload, apply: rotate-on-node.yml}

- name: Encrypt all Secrets with the current key
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Store every Secret again
      command:
        argv:
          ["{{ layout.binary }}", secrets-encrypt, rotate-keys, --stage, reencrypt, --data-dir, "{{ layout.data_dir }}", --server, "{{ k3sup_node.supervisor }}"]
      run_once: true

- name: Drop the old key, one server at a time
  hosts: servers
  serial: 1
  any_errors_fatal: true
  vars:
    k3sup_rotation:
      name: Remove the old key
      arguments: [secrets-encrypt, rotate-keys, --stage, drop]
  tasks:
    - name: Reload the node
      node_disruption: {kind: reload, apply: rotate-on-node.yml}
