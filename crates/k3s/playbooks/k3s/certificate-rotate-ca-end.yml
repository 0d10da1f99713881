# The end of `k3sup-rs certificate rotate-ca` with K3s: all nodes run with the new CAs.

- name: All nodes
  hosts: servers:agents
  any_errors_fatal: true
  tasks:
    - name: Token that names the new CA
      import_tasks: k3s/token-file.yml
      vars:
        node_token: "{{ cluster.token if role == 'server' else cluster.agent_token }}"
    - name: No second copy of the keys
      file:
        path: "{{ layout.data_dir }}/server/k3sup-next-ca"
        state: absent
