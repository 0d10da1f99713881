# What `k3sup-rs verify` does, while clients of its own write all the time: every server is stopped, then killed, one at a time and
# the leader last, then every load balancer is stopped; each is back before the next one is due. The `verify_*` tags mark the start
# and the end of each failure for the measurements.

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

- name: All load balancers run
  hosts: loadbalancers
  any_errors_fatal: true
  tasks:
    - name: Service runs
      service:
        name: "{{ k3sup_setting('loadbalancer') }}"
        state: started

- name: Each server is stopped
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: The others can do without it
      member:
        state: spare
        node: "{{ inventory_hostname }}"
        timeout: 120
    - name: Stop
      tags: [verify_stop]
      service:
        name: "{{ layout.service }}"
        state: stopped
    - name: Clients go on without it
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

- name: Each server is killed
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: The others can do without it
      member:
        state: spare
        node: "{{ inventory_hostname }}"
        timeout: 120
    # Only the node's own process: the service manager sees a crash, and starts it again.
    - name: Kill
      tags: [verify_kill]
      shell: "{{ 'kill -KILL $(cut -d\" \" -f1 ' ~ ansible_facts.lab_root | quote ~ '/run/' ~ layout.service | quote ~ '.pid)' if ansible_facts.lab_root
        else ('kill -KILL $(pgrep -P $(cat /run/' ~ layout.service | quote ~ '.pid))' if ansible_facts.service_mgr == 'openrc'
        else 'systemctl kill --kill-who=main --signal=SIGKILL ' ~ layout.service | quote) }}"
    - name: Clients go on without it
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

# With one alone it is known what happens.
- name: Each load balancer is stopped
  hosts: loadbalancers
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Stop the load balancer
      tags: [verify_stop_loadbalancer]
      service:
        name: "{{ k3sup_setting('loadbalancer') }}"
        state: stopped
      when: groups.loadbalancers | length > 1
    - name: Clients go on without it
      pause:
        seconds: "{{ verify_seconds }}"
      when: groups.loadbalancers | length > 1
    - name: Start
      tags: [verify_start]
      service:
        name: "{{ k3sup_setting('loadbalancer') }}"
        state: started
    - name: Back
      tags: [verify_recovered]
      wait_for:
        host: "{{ [k3sup_setting('loadbalancer_bind')] | reject('in', ['*', '0.0.0.0', '::', '[::]']) | first | default(node_ip) | first_address | trim('[]') }}"
        port: "{{ k3sup_setting('loadbalancer_ports') | first }}"
        timeout: 60
