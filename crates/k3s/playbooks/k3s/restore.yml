# What `k3sup-rs restore` makes sure of with `distribution: k3s` on the server that is reset, while it is fenced and stopped: that it has
# what K3s's cluster-reset needs, also when it never was a server. All else the verb does itself, step by step
# (docs/operations/restore.md), and `site.yml` brings up the rest.

- name: The server that is restored first
  hosts: servers
  tasks:
    - name: K3s
      import_tasks: k3s/install.yml
    - name: Configuration
      template:
        src: k3s/server.yaml.j2
        dest: "{{ layout.config_file }}"
        mode: "0600"
      when: not k3s_kept
      notify: restart the node
    - name: Token for agents alone
      copy:
        content: "{{ agent_token }}\n"
        dest: "{{ layout.config_dir }}/agent-token"
        mode: "0600"
      when: agent_token is defined
    - name: The service manager knows the unit
      service:
        name: "{{ layout.service }}"
        daemon_reload: true
  handlers:
    - name: Not now
      listen: restart the node
      debug:
        msg: it is started later
