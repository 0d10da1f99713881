# Last step of `k3sup-rs certificate rotate-ca` for K3s. It runs once all nodes use the new CAs.

- name: Finish the CA rotation on all nodes
  hosts: servers:agents
  any_errors_fatal: true
  tasks:
    - name: Write the token with the new CA hash
      import_tasks: k3s/token-file.yml
      vars:
        node_token: "{{ k3sup_cluster.token if role == 'server' else k3sup_cluster.agent_token }}"
    - name: Remove the staged CA keys
      file:
        path: "{{ layout.data_dir }}/server/k3sup-next-ca"
        state: absent
