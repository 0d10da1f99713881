# Restarts a K3s server once the cluster has quorum without it, then waits until it is a voter and has caught up.
- name: Check quorum without this server
  member:
    state: spare
    node: "{{ inventory_hostname }}"
    timeout: 300
- name: Check the password file
  import_tasks: k3s/passwd-file.yml
- name: Prepare the node for the restart
  import_tasks: maintenance-start.yml
- name: Transfer leadership
  member:
    state: follower
    node: "{{ inventory_hostname }}"
- name: Restart the service
  service:
    name: "{{ layout.service }}"
    state: restarted
    timeout: "{{ k3sup_timeout('start') }}"
- name: Wait until the node is ready
  ready:
    timeout: "{{ k3sup_timeout('ready') }}"
- name: Wait until the member has caught up
  member:
    state: caught_up
    node: "{{ inventory_hostname }}"
    timeout: 300
- name: Return the node to service
  import_tasks: maintenance-finish.yml
