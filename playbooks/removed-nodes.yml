# Updates the cluster's list of removed nodes, which may not join with the credentials that their disks still hold.
#
#   list_server      the server through which to reach the list
#   nodes_to_refuse  the names to add
#   nodes_to_admit   the names to remove
#
# `k3sup_removed_nodes.status` is 404 if the server runs a release that has no such list.

- name: Update the removed nodes
  when: not ansible_check_mode
  delegate_to: "{{ list_server }}"
  module_defaults:
    uri:
      url: "https://{{ hostvars[list_server].k3sup_node.supervisor }}/v1-k3sup/removed-nodes"
      ca_path: "{{ hostvars[list_server].layout.data_dir }}/server/tls/server-ca-bundle.crt"
      client_cert: "{{ hostvars[list_server].layout.data_dir }}/server/tls/client-admin.crt"
      client_key: "{{ hostvars[list_server].layout.data_dir }}/server/tls/client-admin.key"
      use_proxy: false
  block:
    - name: List the removed nodes
      uri:
        status_code: [200, 404]
      register: k3sup_removed_nodes
      # A node that cannot be admitted reports that itself when it joins.
      failed_when: nodes_to_refuse is defined and k3sup_removed_nodes.status not in [200, 404]
    - name: Update the list of removed nodes
      vars:
        k3sup_update:
          refuse: "{{ nodes_to_refuse | default([]) | difference(k3sup_removed_nodes.json) }}"
          admit: "{{ nodes_to_admit | default([]) | intersect(k3sup_removed_nodes.json) }}"
      uri:
        method: POST
        body: "{{ k3sup_update }}"
        body_format: json
      register: k3sup_updated
      until: k3sup_updated.status != 503
      retries: 10
      delay: 1
      changed_when: true
      when: k3sup_removed_nodes.status == 200 and k3sup_update.values() | flatten | length > 0
    - name: Warn that the node can join again
      debug:
        msg: "warning: the servers' release cannot keep a removed node out; run `k3sup-rs up`, then `k3sup-rs token rotate`"
      when: nodes_to_refuse is defined and k3sup_removed_nodes.status == 404
