# Implements `k3sup-rs token rotate`. `k3sup_cluster.token` is the new token. The first server invalidates the old token for
# the whole cluster, and the other servers update their own files. A registered agent needs no token, but its file is
# updated in case it has to register again.

- name: Rotate the token on servers, one at a time
  hosts: servers
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Rotate the token
      command:
        argv: ["{{ layout.binary }}", token, rotate, --data-dir, "{{ layout.data_dir }}", --server, "{{ k3sup_node.supervisor }}"]
        stdin: "{{ k3sup_cluster.token }}"
    - name: Write the token file
      copy:
        content: "{{ k3sup_cluster.token }}\n"
        dest: "{{ layout.token_file }}"
        mode: "0600"

- name: Update the token on agents
  hosts: agents
  tasks:
    - name: Write the token file
      copy:
        content: "{{ k3sup_cluster.agent_token }}\n"
        dest: "{{ layout.token_file }}"
        mode: "0600"
