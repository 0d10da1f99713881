# Implements `k3sup-rs start`: starts the nodes that `up` has installed, and ends what `stop` has begun.

- name: Start the servers
  hosts: servers
  tasks: &start_node
    - name: Look for the service
      stat:
        path: "{{ layout.unit_file }}"
        get_checksum: false
      register: unit
    - name: Require an installed node
      fail:
        msg: "{{ inventory_hostname }} has no node; run `k3sup-rs up`, which installs it"
      when: not unit.stat.exists
    - name: Start the service
      service:
        name: "{{ layout.service }}"
        state: started
        timeout: "{{ k3sup_timeout('start_cluster') }}"
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
        fail_on_crash: true

- name: Start the agents
  hosts: agents
  tasks: *start_node

- name: Resume the applications
  hosts: servers
  vars:
    api_hosts: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('k3sup_node.has_api') | map(attribute='inventory_hostname') | list }}"
  tasks:
    - name: Resume the applications
      import_tasks: resume-applications.yml
      vars:
        # An application may need the node that is missing.
        k3sup_lacks_nodes: "{{ (groups.servers + groups.agents | default([])) | map('extract', hostvars) | rejectattr('unit', 'defined') | list | length > 0 }}"
      when: inventory_hostname == api_hosts | first | default('')
