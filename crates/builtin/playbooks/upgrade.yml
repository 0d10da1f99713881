# What `k3sup-rs upgrade` does: another binary on every host, servers one at a time behind gates, then agents in batches. Nodes that
# have it already are left alone, so a run that died goes on where it was.
#
# Beside the variables of site.yml:
#   upgrade_to   the binary, a file on this machine; without it, this very program

- name: Servers, one after another, the leader last
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Upgrade the node
      import_tasks: upgrade-node.yml

- name: Agents, a few at a time
  hosts: agents
  serial: "25%"
  any_errors_fatal: true
  tasks:
    - name: Upgrade the node
      import_tasks: upgrade-node.yml
