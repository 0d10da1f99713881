# What `k3sup-rs token rotate` does: `cluster.token` is the new token. With the first server the old one ends for the whole cluster; the
# other servers look after their own files. A registered agent needs no token; its file is for the day it has to register again.

- name: Servers, one after another
  hosts: servers
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Take the new token
      command:
        argv: ["{{ layout.binary }}", token, rotate, --data-dir, "{{ layout.data_dir }}", --server, "{{ node.supervisor }}"]
        stdin: "{{ cluster.token }}"
      no_log: true
    - name: Token file
      copy:
        content: "{{ cluster.token }}\n"
        dest: "{{ layout.token_file }}"
        mode: "0600"

- name: Agents
  hosts: agents
  tasks:
    - name: Token file
      copy:
        content: "{{ cluster.agent_token }}\n"
        dest: "{{ layout.token_file }}"
        mode: "0600"
