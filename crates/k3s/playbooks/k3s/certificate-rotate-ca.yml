# What `k3sup-rs certificate rotate-ca` does with K3s before it restarts all nodes. The new CAs stay in their directory until the end, so that
# a run that was cut off goes on with the same ones. The tasks with the tag `ask` are run by themselves first.

# In the order of the restarts: that one server after another can be spared is looked at now, too.
- name: What K3s can do
  hosts: servers
  order: rolling
  any_errors_fatal: true
  tags: [ask]
  tasks:
    - name: Agents
      import_tasks: k3s/token-of-agents.yml
    - name: Ask its command line
      command:
        argv: ["{{ layout.binary }}", certificate, rotate-ca, --help]
      changed_when: false
      failed_when: false
      check_mode: false
      register: k3s_help
    - name: An old K3s keeps its CAs
      fail:
        msg: "K3s on this server has no `k3s certificate rotate-ca`. Nothing was touched. Upgrade first: k3sup-rs upgrade"
      when: "'--path' not in k3s_help.stdout | default('')"
    - name: Check the K3s version
      import_tasks: k3s/bootstrap-source.yml
    # The releases of September 2024 drop the cluster's passwords from the datastore (k3s pkg/server/cert.go, `defaultBootstrap`).
    - name: Refuse a K3s whose rotation is broken
      fail:
        msg: >-
          {{ inventory_hostname }} has {{ k3s_version_output.stdout.splitlines()[0] }}, whose `certificate rotate-ca` keeps servers from
          starting. Nothing was changed. Upgrade to a later patch release first: k3sup-rs upgrade
      when: k3s_version_output.stdout is search('version v1[.](28[.]14|29[.]9|30[.]5|31[.][01])[+-]')
    - name: Wait for a running re-encryption
      import_tasks: k3s/reencryption-wait.yml

- name: One server
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: New CAs
      authorities:
        path: "{{ layout.data_dir }}/server/k3sup-next-ca"
        data_dir: "{{ layout.data_dir }}"
      run_once: true
      when: k3s_ca_path is not defined

# A full token names one CA, and until all servers were restarted a node may meet either.
- name: All nodes, before one of them starts again
  hosts: servers:agents
  any_errors_fatal: true
  tasks:
    - name: Token that names no CA
      import_tasks: k3s/token-file.yml
      vars:
        node_token: "{{ (cluster.token if role == 'server' else cluster.agent_token) | regex_replace('^K10[0-9a-f]{64}::[^:]*:', '') }}"

- name: The cluster
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Take the new CAs
      command:
        argv:
          - "{{ layout.binary }}"
          - certificate
          - rotate-ca
          - "--path={{ k3s_ca_path | default(layout.data_dir ~ '/server/k3sup-next-ca') }}"
          - "--data-dir={{ layout.data_dir }}"
          - "--server=https://{{ node.supervisor }}"
        timeout: 120
      run_once: true
