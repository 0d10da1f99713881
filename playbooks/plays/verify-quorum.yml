# The failure of `k3sup-rs verify --quorum-loss`: the servers in `verify_stopped` are stopped at once and started again.
# The `verify_*` tags mark the start and the end of the failure.

- import_playbook: plays/start-servers.yml

- name: Stop servers until quorum is lost
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Stop the service
      tags: [verify_stop_quorum]
      service:
        name: "{{ layout.service }}"
        state: stopped
      when: inventory_hostname in verify_stopped
    - name: Measure the clients
      pause:
        seconds: "{{ verify_seconds }}"
    # This runs on all servers in parallel: K3s exits after a while without quorum, and its start blocks until there is one.
    - name: Start the service
      tags: [verify_start]
      service:
        name: "{{ layout.service }}"
        state: started
        timeout: "{{ k3sup_timeout('start_cluster') }}"
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
    - name: Wait until the member has caught up
      tags: [verify_recovered]
      member:
        state: caught_up
        node: "{{ inventory_hostname }}"
        timeout: "{{ k3sup_timeout('ready') }}"
