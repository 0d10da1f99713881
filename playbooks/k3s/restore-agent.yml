# Restarts an agent after a restore, a recovery or a rollback: its kubelet and kube-proxy have cached objects that the
# cluster no longer has, and its certificates may be from another CA. Its pods keep running. `k3s_after_restore` is
# `new-token` if the token or the CA has changed.

# All servers that the agent knows may have new addresses.
- name: Write the URL of a restored server
  template:
    src: k3s/register.yaml.j2
    dest: "{{ layout.config_file }}.d/bootstrap.yaml"
    mode: "0600"
  when: not k3s_adopted
# An agent that k3sup-rs installed already has the current token.
- name: Update an adopted agent
  when: k3s_adopted
  vars:
    writes_token: "{{ k3s_after_restore == 'new-token' or token_setting.stat.exists }}"
    writes_server: "{{ server_probe is skipped or server_probe.msg is defined }}"
  block:
    - name: Check whether k3sup-rs manages the token
      stat:
        path: "{{ layout.config_file }}.d/zz-k3sup-rs-token.yaml"
        get_checksum: false
      register: token_setting
    - name: Write the token of the restored cluster
      import_tasks: k3s/token-file.yml
      vars:
        node_token: "{{ k3sup_cluster.agent_token }}"
      when: writes_token
    # The cluster may have been restored onto servers with other addresses.
    - name: Check the configured server URL
      wait_for:
        host: "{{ k3s_server_url | urlsplit('hostname') }}"
        port: "{{ k3s_server_url | urlsplit('port') or 443 }}"
        timeout: 5
      register: server_probe
      failed_when: false
      when: k3s_server_url is not none
    - name: Register with a server of the restored cluster
      when: writes_server
      block:
        - name: Create the drop-in directory
          file:
            path: "{{ layout.config_file }}.d"
            state: directory
        - name: Write the server URL
          template:
            src: k3s/register.yaml.j2
            dest: "{{ layout.config_file }}.d/bootstrap.yaml"
            mode: "0600"
        - name: Remove the server URL from the command line
          copy:
            content: "{{ k3s_command.text | without_flags(['server', 'token', 'token-file'] if writes_token else ['server']) }}"
            dest: "{{ k3s_command.file }}"
          no_log: true
- name: Schedule a restart of the agent
  debug:
    msg: the agent's caches are from before the restore
  changed_when: true
  notify: restart the node
