# The part of `k3sup-rs restore` for `distribution: k3s` that prepares the server to be reset while it is fenced and
# stopped. It installs what K3s's cluster-reset needs, even if the host has never been a server. The command performs
# the other steps itself (docs/operations/restore.md), and `site.yml` brings up the remaining nodes.

- name: Prepare the first server for the restore
  hosts: servers
  tasks:
    - name: Install K3s
      import_tasks: k3s/install.yml
    - name: Write the configuration
      template:
        src: k3s/server.yaml.j2
        dest: "{{ layout.config_file }}"
        mode: "0600"
      when: not k3s_adopted
      notify: restart the node
    - name: Write the agent token
      copy:
        content: "{{ agent_token }}\n"
        dest: "{{ layout.config_dir }}/agent-token"
        mode: "0600"
      when: agent_token is defined
    - name: Check the password file
      import_tasks: k3s/passwd-file.yml
    - name: Reload the service manager
      service:
        name: "{{ layout.service }}"
        daemon_reload: true
  handlers:
    - name: Defer the restart
      listen: restart the node
      debug:
        msg: the service is started later in the restore
