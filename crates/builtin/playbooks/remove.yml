# What `k3sup-rs remove` does first; the rest (references to the node in what the others have) is site.yml without it.
#
# Beside the variables of site.yml:
#   leaving_node   what the cluster calls the node
#   leaving_host   its host in the inventory; a pattern that selects none when there is none
#   doors          servers that were ready when the run began

- name: Out of the cluster
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Take it out
      import_tasks: take-out.yml

- name: Off its host
  hosts: "{{ leaving_host }}"
  tasks:
    - name: Remove the node
      import_tasks: remove-node.yml
    - name: The firewall
      import_tasks: firewall-close.yml
    - name: Remove the executor
      import_tasks: remove-executor.yml
  handlers:
    - name: Forget the units
      listen: units are gone
      service:
        daemon_reload: true

- name: Out of mind
  hosts: servers
  tasks:
    - name: Its node
      member:
        state: forgotten
        node: "{{ leaving_node }}"
      when: inventory_hostname == (doors | difference([leaving_host]) | first)
