# The third stage of `k3sup-rs certificate rotate-ca`: the old CAs are believed no longer. Before that the token files get the new CA's
# hash: from here on the old form of the token leads nobody to the cluster.

- name: Token files have the new CA's hash
  hosts: servers:agents
  any_errors_fatal: true
  tasks:
    - name: Token
      copy:
        content: "{{ cluster.token if inventory_hostname in groups.servers else cluster.agent_token }}\n"
        dest: "{{ layout.token_file }}"
        mode: "0600"

- name: Servers believe the old CAs no longer
  hosts: servers
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Forget the old CAs
      command:
        argv:
          ["{{ layout.binary }}", certificate, rotate-ca, --stage, drop, --data-dir, "{{ layout.data_dir }}", --server, "{{ node.supervisor }}"]
    - name: Ready
      ready:
        timeout: 120

- name: Agents believe the old CAs no longer
  hosts: agents
  any_errors_fatal: true
  tasks:
    - name: Register again
      command:
        argv: ["{{ layout.binary }}", certificate, rotate, --data-dir, "{{ layout.data_dir }}", --server, "{{ node.supervisor }}"]
    - name: Ready
      ready:
        timeout: 120
