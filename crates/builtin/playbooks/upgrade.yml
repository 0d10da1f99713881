# Implements `k3sup-rs upgrade`: upgrades servers one at a time with quorum checks, then agents in batches. Nodes that
# already have the new binary are skipped, so an interrupted run resumes where it stopped.
#
# Variables, in addition to those of site.yml:
#   upgrade_to   the new binary, a file on the control node; defaults to the running k3sup-rs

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
  serial: "25%"
  any_errors_fatal: true
  tasks:
    - name: Upgrade the node
      import_tasks: upgrade-node.yml
