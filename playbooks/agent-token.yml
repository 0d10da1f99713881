# Admits an agent, and gives it a token with which it cannot join as a server.

- name: Look at the token file
  stat:
    path: "{{ layout.token_file }}"
    checksum_algorithm: sha256
    get_mime: false
    get_attributes: false
  register: k3sup_token_before
  no_log: true
- name: Admit the agent
  import_tasks: removed-nodes.yml
  vars:
    list_server: "{{ k3sup_bootstrap.via }}"
    nodes_to_admit: ["{{ inventory_hostname }}"]
  when:
    - k3sup_bootstrap.via is not none
    - not k3sup_node.registered or not k3sup_token_before.stat | k3sup.holds_token(k3sup_cluster.agent_token)
# A reinstalled host generates a new node password, which the servers reject while they have the old one.
- name: Look for the node password
  stat:
    path: "{{ layout.data_dir }}/node-password"
    get_checksum: false
  register: k3sup_node_password
- name: Release the name of a reinstalled agent
  member:
    state: forgotten
    node: "{{ inventory_hostname }}"
  delegate_to: "{{ k3sup_bootstrap.via }}"
  when:
    - not k3sup_node_password.stat.exists and k3sup_bootstrap.via is not none and not k3sup_node.ready
    - k3sup_node.registered or not (k3sup_ready_servers or ansible_check_mode)
# After a restore onto new servers, the token names a new CA, which an agent accepts only at startup.
- name: Stop an agent that is not ready and has another token
  service:
    name: "{{ layout.service }}"
    state: stopped
  when:
    - not k3sup_node.ready and k3sup_token_before.stat.exists
    - not k3sup_token_before.stat | k3sup.holds_token(k3sup_cluster.agent_token)
# `replace`, `remove` and `--limit` leave the servers at their release, which may not know the derived agent token.
- name: Write the token file
  copy:
    content: "{{ k3sup_cluster.token if k3sup_removed_nodes | default({}) | k3sup.needs_server_token(agent_token is defined)
      else k3sup_cluster.agent_token }}\n"
    dest: "{{ layout.token_file }}"
    mode: "0600"
  register: k3sup_token_file
- name: Advise a token rotation
  debug:
    msg: "warning: this agent has held the servers' token, which a copy of its disk may still have; revoke it with `k3sup-rs token rotate`"
  when:
    - k3sup_token_before.stat | k3sup.holds_token(k3sup_cluster.token)
    - k3sup_token_file.changed
# An agent that was reinstalled after the snapshot has another node password than the restored record.
- name: Register the agent with the restored cluster
  when: run.past_fence and k3sup_node.registered and k3sup_bootstrap.via is not none and not ansible_check_mode
  block:
    - name: Register the agent again
      command:
        argv: ["{{ layout.binary }}", certificate, rotate, --data-dir, "{{ layout.data_dir }}", --server, "{{ k3sup_node.supervisor }}"]
      register: k3sup_registration
      changed_when: k3sup_registration.rc != 0
      failed_when: false
      notify: restart the node
    - name: Release the agent's name
      member:
        state: forgotten
        node: "{{ inventory_hostname }}"
      delegate_to: "{{ k3sup_bootstrap.via }}"
      when: k3sup_registration.rc != 0
