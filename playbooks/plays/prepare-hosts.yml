# Gives the hosts what they need before a node starts or a repository is read. `restore` runs this play too.

- name: Prepare the hosts
  hosts: servers:agents
  any_errors_fatal: true
  tasks:
    - name: Install the inventory's packages
      package:
        name: "{{ node_packages }}"
        state: present
      when: node_packages is defined and node_packages | length > 0
    - name: Prepare the access to the volume backups
      include_tasks: volumes/prepare.yml
      when: k3sup_volume_config is defined
    - name: Leave pending restarts to the later plays
      meta: end_host
  # The files notify this handler, which never runs.
  handlers:
    - name: Defer the restart
      listen: restart the node
      meta: noop
