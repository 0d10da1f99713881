# Second stage of `k3sup-rs certificate rotate-ca`: servers and agents switch to certificates signed by the new CAs.

- name: Issue server certificates from the new CAs
  hosts: servers
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Check that another API server works
      member:
        state: api_spare
      when: k3sup_node.has_api
    - name: Sign certificates with the new CAs
      command:
        argv:
          ["{{ layout.binary }}", certificate, rotate-ca, --stage, sign, --data-dir, "{{ layout.data_dir }}", --server, "{{ k3sup_node.supervisor }}"]
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"

- name: Issue agent certificates from the new CAs
  hosts: agents
  any_errors_fatal: true
  tasks:
    - name: Register the agent again
      command:
        argv: ["{{ layout.binary }}", certificate, rotate, --data-dir, "{{ layout.data_dir }}", --server, "{{ k3sup_node.supervisor }}"]
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
