# The failures of `k3sup-rs verify`, during which its clients keep writing. Each server is stopped and then killed, the
# leader last, and each load balancer is stopped. The `verify_*` tags mark the start and the end of each failure.

- import_playbook: plays/start-servers.yml

- name: Start all load balancers
  hosts: loadbalancers
  any_errors_fatal: true
  tasks:
    - name: Start the service
      service:
        name: "{{ k3sup_setting('loadbalancer') }}"
        state: started

- name: Stop each server
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Check quorum without this server
      member:
        state: spare
        node: "{{ inventory_hostname }}"
        timeout: "{{ k3sup_timeout('ready') }}"
    - name: Stop the service
      tags: [verify_stop]
      service:
        name: "{{ layout.service }}"
        state: stopped
    - name: Measure the clients
      pause:
        seconds: "{{ verify_seconds }}"
    - name: Start the service
      tags: [verify_start]
      service:
        name: "{{ layout.service }}"
        state: started
        timeout: "{{ k3sup_timeout('start') }}"
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
    - name: Wait until the member has caught up
      tags: [verify_recovered]
      member:
        state: caught_up
        node: "{{ inventory_hostname }}"
        timeout: "{{ k3sup_timeout('ready') }}"

- name: Kill each server
  hosts: servers
  order: rolling
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Check quorum without this server
      member:
        state: spare
        node: "{{ inventory_hostname }}"
        timeout: "{{ k3sup_timeout('ready') }}"
    # As in a crash, only the main process is killed: pods keep running, and the service manager restarts the node.
    - name: Kill the node
      tags: [verify_kill]
      shell: "{{ 'kill -KILL $(cut -d\" \" -f1 ' ~ ansible_facts.lab_root | quote ~ '/run/' ~ layout.service | quote ~ '.pid)' if ansible_facts.lab_root
        else ('kill -KILL $(pgrep -P $(cat /run/' ~ layout.service | quote ~ '.pid))' if ansible_facts.service_mgr == 'openrc'
        else 'pid=$(systemctl show --property=MainPID --value ' ~ layout.service | quote ~ ') && test \"$pid\" -gt 0 && kill -KILL \"$pid\"') }}"
    - name: Measure the clients
      pause:
        seconds: "{{ verify_seconds }}"
    - name: Start the service
      tags: [verify_start]
      service:
        name: "{{ layout.service }}"
        state: started
        timeout: "{{ k3sup_timeout('start') }}"
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
    - name: Wait until the member has caught up
      tags: [verify_recovered]
      member:
        state: caught_up
        node: "{{ inventory_hostname }}"
        timeout: "{{ k3sup_timeout('ready') }}"

# A single load balancer is not stopped, because that is a certain outage.
- name: Stop each load balancer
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
    - name: Measure the clients
      pause:
        seconds: "{{ verify_seconds }}"
      when: groups.loadbalancers | length > 1
    - name: Start the service
      tags: [verify_start]
      service:
        name: "{{ k3sup_setting('loadbalancer') }}"
        state: started
    - name: Wait for the load balancer port
      tags: [verify_recovered]
      wait_for:
        host: "{{ [k3sup_setting('loadbalancer_bind')] | reject('in', ['*', '0.0.0.0', '::', '[::]']) | first | default(node_ip) | first_address | trim('[]') }}"
        port: "{{ k3sup_setting('loadbalancer_ports') | first }}"
        timeout: 60
