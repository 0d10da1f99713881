# The second stage of `k3sup-rs certificate rotate-ca`: servers show certificates of the new CAs, agents get such certificates.

- name: Servers show certificates of the new CAs
  hosts: servers
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Sign with the new CAs
      command:
        argv:
          ["{{ layout.binary }}", certificate, rotate-ca, --stage, sign, --data-dir, "{{ layout.data_dir }}", --server, "{{ node.supervisor }}"]
    - name: Ready
      ready:
        timeout: 120

- name: Agents get certificates of the new CAs
  hosts: agents
  any_errors_fatal: true
  tasks:
    - name: Register again
      command:
        argv: ["{{ layout.binary }}", certificate, rotate, --data-dir, "{{ layout.data_dir }}", --server, "{{ node.supervisor }}"]
    - name: Ready
      ready:
        timeout: 120
