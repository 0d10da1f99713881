# Implements `k3sup-rs upgrade`: upgrades servers one at a time with quorum checks, then agents in batches. Nodes that
# already have the new versions are skipped, so an interrupted run resumes where it stopped.
#
# Variables, in addition to those of site.yml:
#   upgrade_to   the new binary, a file on the control node; defaults to the running k3sup-rs

- name: Copy the Kubernetes release to all nodes
  hosts: servers:agents
  any_errors_fatal: true
  tasks:
    - name: Install the release
      when: kubernetes_source is defined
      block:
        - name: Require a node that runs Kubernetes
          assert:
            quiet: true
            that: kubernetes_source.current is string
            fail_msg: "{{ inventory_hostname }} does not run Kubernetes yet: `k3sup-rs up` installs it"
        - name: Install the programs
          import_tasks: kubernetes-install.yml
          vars: {k3sup_keeps_settings: true}
        - name: Copy the images
          import_tasks: kubernetes-images.yml

- name: Upgrade servers one at a time, leader last
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Upgrade the node
      import_tasks: upgrade-node.yml

- name: Upgrade agents in batches
  hosts: agents
  serial: "{{ k3sup_agent_batch() }}"
  any_errors_fatal: true
  tasks:
    - name: Upgrade the node
      import_tasks: upgrade-node.yml
