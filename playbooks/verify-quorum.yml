# What `k3sup-rs verify --quorum-loss` does, while clients of its own write all the time: so many servers are stopped at once that
# the rest is no quorum, and started again. The `verify_*` tags mark the start and the end of each failure for the measurements.

- name: All servers run
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Service runs
      service:
        name: "{{ layout.service }}"
        state: started
    - name: Ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
    - name: Votes, and has caught up
      member:
        state: caught_up
        node: "{{ inventory_hostname }}"
        timeout: 120

- name: The quorum is lost
  hosts: servers
  any_errors_fatal: true
  tasks:
    - name: Stop
      tags: [verify_stop_quorum]
      service:
        name: "{{ layout.service }}"
        state: stopped
      when: inventory_hostname in verify_stopped
    - name: Clients try in vain
      pause:
        seconds: "{{ verify_seconds }}"
    - name: Start
      tags: [verify_start]
      service:
        name: "{{ layout.service }}"
        state: started
    - name: Ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
    - name: Back
      tags: [verify_recovered]
      member:
        state: caught_up
        node: "{{ inventory_hostname }}"
        timeout: 120
