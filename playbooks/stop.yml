# Implements `k3sup-rs stop`. A UPS may leave only minutes, so a host that fails does not hold up the others.

- name: Stop the applications
  hosts: servers
  vars:
    api_hosts: "{{ k3sup_api_servers | default([]) | select('in', ansible_play_hosts) | list }}"
  tasks:
    - name: Prepare the access to the API
      import_tasks: api-access.yml
    - name: Arrange for the end of the cordons
      when: inventory_hostname in api_hosts
      block:
        - name: Install the service that lifts the cordons
          import_tasks: resume-service.yml
        # One that still waits after an earlier start would lift them at once.
        - name: Stop that service until the next start
          service:
            name: k3sup-resume
            state: stopped
          register: resume_service
      rescue:
        - name: Continue without that service
          debug:
            msg: "{{ inventory_hostname }} cannot lift cordons at its next start: {{ ansible_failed_result.msg }}"
    - name: Cordon the nodes and end the pods of applications
      command:
        argv: [/proc/self/exe, host-task, stop-applications, "{{ admin_kubeconfig }}", "{{ k3sup_setting('stop_timeout') }}", "{{ kubectl_binary }}"]
      register: ending
      ignore_errors: true
      # Cordons that no server would lift are worse than pods that stop with their nodes.
      when: >-
        inventory_hostname == api_hosts | map('extract', hostvars) | selectattr('resume_service', 'defined')
        | rejectattr('resume_service', 'failed') | map(attribute='inventory_hostname') | first | default('')
    - name: Report pods that were not ended at the end
      set_fact:
        k3sup_ending_failure: "{{ ending.stderr | default(ending.msg, true) }}"
      when: ending is failed
    - name: Report what is left for the nodes to stop
      when: ending.stdout | default('') | length > 0
      block:
        - name: Parse the report on the remaining pods
          set_fact:
            k3sup_stop_report: "{{ ending.stdout | from_json }}"
        - name: Print the warnings about the applications
          debug:
            msg: "warning: {{ k3sup_stop_report.warnings | join('; ') }}"
          when: k3sup_stop_report.warnings | length > 0
        - name: Name the pods that are still running
          debug:
            msg: "these pods have not ended within `stop_timeout`, and stop with their nodes: {{ k3sup_stop_report.running | join(', ') }}"
          when: k3sup_stop_report.running | length > 0

- name: Stop the agents
  hosts: agents
  tasks: &stop_node
    - name: Stop the node
      block:
        - name: Prepare the stop of the containers
          import_tasks: record-stop-requests.yml
        - name: Stop the service
          service:
            name: "{{ layout.service }}"
            state: stopped
          register: k3sup_stopped
        - name: Report pods that no API server could end
          set_fact:
            k3sup_ending_failure: no API server responded
          when: k3sup_stopped is changed and k3sup_node.has_api and k3sup_api_servers | default([]) | length == 0
        - name: Stop the remaining containers
          command:
            argv: [sh, -s, "{{ k3sup_setting('stop_timeout') }}", "{{ k3sup_sidecars | join(' ') }}"]
            stdin: "{% include 'stop-containers.sh.j2' %}"
          vars:
            k3sup_sidecars: >-
              {{ groups.servers | map('extract', hostvars) | selectattr('k3sup_stop_report', 'defined')
              | map(attribute='k3sup_stop_report.sidecars') | flatten }}
          register: stopping
          when: not ansible_facts.lab_root
        - name: Name the containers that were killed
          debug:
            msg: >-
              these programs had not ended {{ k3sup_setting('stop_timeout') }} s after their stop signal, and were killed:
              {{ stopping.stdout_lines | unique | join(', ') }}. Check their data after the next start, and raise `stop_timeout`
          when: stopping.stdout | default('') | length > 0
        # A disk may be swapped while the cluster is stopped.
        - name: Let the next start wait for the node's disks
          file:
            path: "/run/k3sup-mounts-{{ item }}"
            state: absent
          loop: [passed, waiting]
          when: not ansible_facts.lab_root
        - name: End the attempts to mount the disk of the snapshots
          service:
            name: k3sup-mount-snapshots
            state: stopped
          failed_when: false
          when: role == 'server'
        # A host that never got its node has nothing to enable.
        - name: Let the node start at the next boot
          service:
            name: "{{ layout.service }}"
            enabled: true
          failed_when: false
      rescue:
        - name: Report the failure at the end
          set_fact:
            k3sup_stop_failure: "{{ ansible_failed_result.stderr | default(ansible_failed_result.msg, true) }}"

- name: Stop the servers
  hosts: servers
  tasks: *stop_node

- name: Switch the hosts off
  hosts: servers:agents:loadbalancers
  tasks:
    # The delay lets this run end, also if it runs on one of the hosts.
    - name: Schedule the shutdown
      command:
        argv:
          - sh
          - -c
          - |
            PATH=$PATH:/usr/sbin:/sbin
            [ ! -d /run/systemd/system ] || exec systemd-run --quiet sh -c 'sleep 5; systemctl poweroff'
            setsid sh -c 'sleep 5; poweroff' </dev/null >/dev/null 2>&1 &
        expand_argument_vars: false
      when: k3sup_power_off and not ansible_facts.lab_root
    - name: Report what has not stopped properly
      fail:
        msg: "{{ k3sup_stop_failure | default(pods_failure) }}"
      vars:
        pods_failure: >-
          the applications were not stopped before their nodes, so their pods got only a signal:
          {{ k3sup_ending_failure | default('') }}. After `k3sup-rs start`, check their data
      when: k3sup_stop_failure is defined or k3sup_ending_failure is defined
