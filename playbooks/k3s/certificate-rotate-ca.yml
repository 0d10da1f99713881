# The part of `k3sup-rs certificate rotate-ca` for K3s that precedes the restart of all nodes. The new CAs stay in their
# staging directory until the end, so an interrupted run resumes with the same CAs. The tasks tagged `ask` are first run
# on their own, as a preflight check.

# `order: rolling` also checks, before anything changes, that the servers can be restarted one at a time.
- name: Check that K3s supports the rotation
  hosts: servers
  order: rolling
  any_errors_fatal: true
  tags: [ask]
  tasks:
    - name: Check the agent token
      import_tasks: k3s/check-agent-token.yml
    - name: Check that K3s has the command
      command:
        argv: ["{{ layout.binary }}", certificate, rotate-ca, --help]
      changed_when: false
      failed_when: false
      check_mode: false
      register: k3s_help
    - name: Refuse a K3s that cannot rotate CAs
      fail:
        msg: >-
          K3s on this server has no `k3s certificate rotate-ca`. Nothing was changed. Upgrade first: k3sup-rs upgrade
      when: "'--path' not in k3s_help.stdout | default('')"
    - name: Check the K3s version
      import_tasks: k3s/check-rotation-version.yml
    - name: Refuse a K3s whose rotation is broken
      fail:
        msg: >-
          {{ inventory_hostname }} has {{ k3s_version_output.stdout.splitlines()[0] }}, whose `certificate rotate-ca`
          keeps servers from starting. Nothing was changed. Upgrade to a later patch release first: k3sup-rs upgrade
      when: not k3s_version_output.stdout | k3sup.k3s_supports('ca_rotation')
    - name: Wait for a running re-encryption
      import_tasks: k3s/reencryption-wait.yml

- name: Prepare the new CAs on one server
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Generate the new CAs
      authorities:
        path: "{{ layout.data_dir }}/server/k3sup-next-ca"
        data_dir: "{{ layout.data_dir }}"
      run_once: true
      when: k3s_ca_path is not defined

# A full token pins one CA, but until all servers have restarted, a node may be presented with either CA.
- name: Prepare all nodes for the restarts
  hosts: servers:agents
  any_errors_fatal: true
  tasks:
    - name: Write the token without a CA hash
      import_tasks: k3s/token-file.yml
      vars:
        node_token: "{{ (k3sup_cluster.token if role == 'server' else k3sup_cluster.agent_token) | k3sup.token_secret }}"

- name: Update the CAs in the datastore
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Load the new CAs
      command:
        argv:
          - "{{ layout.binary }}"
          - certificate
          - rotate-ca
          - "--path={{ k3s_ca_path | default(layout.data_dir ~ '/server/k3sup-next-ca') }}"
          - "--data-dir={{ layout.data_dir }}"
          - "--server=https://{{ k3sup_node.supervisor }}"
        timeout: 120
      run_once: true
