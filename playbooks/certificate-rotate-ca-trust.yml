# First stage of `k3sup-rs certificate rotate-ca`: all nodes trust the new CAs in addition to the old ones. The first
# server generates them, and the others fetch them from a server that has them. A server refuses a stage until all other
# servers have completed the previous one.

- import_playbook: plays/check-servers.yml

- name: Trust the new CAs on servers
  hosts: servers
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Check that another API server works
      member:
        state: api_spare
      when: k3sup_node.has_api
    - name: Trust the new CAs
      command:
        argv:
          ["{{ layout.binary }}", certificate, rotate-ca, --stage, trust, --data-dir, "{{ layout.data_dir }}", --server, "{{ k3sup_node.supervisor }}"]
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"

- name: Trust the new CAs on agents
  hosts: agents
  any_errors_fatal: true
  tasks:
    - name: Register the agent again
      command:
        argv: ["{{ layout.binary }}", certificate, rotate, --data-dir, "{{ layout.data_dir }}", --server, "{{ k3sup_node.supervisor }}"]
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
