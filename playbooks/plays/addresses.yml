# Prepares a move to new addresses (docs/operations/addresses.md). The plays after this one configure and start the nodes.
#
#   k3sup_node.servers_move   whether the address of any server changes
#   k3sup_node.must_stop      whether this node cannot keep running until it gets its new address

- name: Prepare for new addresses
  hosts: servers:agents
  tasks:
    # Running nodes read this file too. A server that was off may have missed a move.
    - name: Write the servers' addresses
      copy:
        content: "{% for server in servers %}{{ server.name }} {{ server.address }} {{ server.port }}\n{% endfor %}"
        dest: "{{ layout.data_dir }}/server-addresses"
        mode: "0600"
      when:
        - distribution != 'k3s'
        - k3sup_bootstrap.action == 'start' or (k3sup_node.ready and k3sup_node.servers_move)
    - name: Stop the node at its old address
      service:
        name: "{{ layout.service }}"
        state: stopped
      when: k3sup_node.must_stop | default(false)
    - name: Rule out a rollback to the old address
      set_fact:
        k3sup_has_moved: true
      when: k3sup_node.must_stop | default(false)
    # All go before any server joins, because one may have taken the address of another.
    - name: Remove the member with the old address
      member:
        state: absent
        ids: "{{ k3sup_bootstrap.remove }}"
      delegate_to: "{{ k3sup_bootstrap.via }}"
      throttle: 1
      when: k3sup_node.must_stop | default(false) and k3sup_bootstrap.remove and k3sup_bootstrap.via in k3sup_ready_servers
