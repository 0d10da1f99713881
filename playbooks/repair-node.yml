# Gives a broken node its files, restarts it and waits for it. plays/repair.yml describes `k3sup_repair`.

- name: Let the node recover by itself
  ready:
    timeout: "{{ k3sup_repair.grace }}"
    fail_on_crash: true
  failed_when: false
  register: k3sup_grace
  when: k3sup_repair.grace > 0 and not k3sup_repair.only_waits
- name: Restore and restart the node
  when: not k3sup_repair.only_waits and not k3sup_grace.ready | default(false)
  vars:
    k3sup_keeps_release: "{{ k3sup_repair.keeps_release }}"
    k3sup_folder: "{{ 'k3s/' if k3s_source is defined else '' }}"
  block:
    - name: Report the fault
      debug:
        msg: "repairing the node: {{ k3sup_repair.reason }}"
    - name: Schedule a restart
      debug:
        msg: the node will not recover by itself
      changed_when: true
      when: k3sup_repair.patience == 0
      notify: restart the node
    - name: Unblock the service
      import_tasks: unblock-service.yml
    # A power cut can leave these empty. A node requests a missing one again, but K3s keeps trying to read an empty key.
    - name: Delete the agent's empty keys and certificates
      shell: find {{ (layout.data_dir ~ '/agent') | quote }} -maxdepth 1 -type f -size 0 \( -name '*.key' -o -name '*.crt' \) -print -delete
      register: k3sup_empty_keys
      changed_when: k3sup_empty_keys.stdout | length > 0
      failed_when: false
    # The service manager would start the node with a part of its files.
    - name: Stop the service
      service:
        name: "{{ layout.service }}"
        state: stopped
      when: k3sup_repair.outage is not none
    - name: Write the node's files
      include_tasks: "{{ k3sup_folder }}configure-{{ role }}.yml"
    - name: Restore the files with which the server joined
      when: role == 'server' and not k3s_adopted | default(false)
      block:
        - name: Restore the token file
          copy:
            content: "{{ k3sup_cluster.token }}\n"
            dest: "{{ layout.token_file }}"
            mode: "0600"
            force: false
        - name: Restore the join configuration
          template:
            src: "{{ k3sup_folder }}bootstrap.yaml.j2"
            dest: "{{ layout.config_file }}.d/bootstrap.yaml"
            mode: "0600"
          vars:
            enter: false
          when: not k3s_external | default(false)
    - name: Restart if necessary
      meta: flush_handlers
    # The manifests may hold the CNI plugin, without which no K3s node becomes Ready.
    - name: Start the manifests
      kube_manifests:
        state: infrastructure
      failed_when: false
      when: k3s_source is defined and k3sup_node.has_api and not run.past_fence
    - name: Let the node finish starting
      ready:
        timeout: "{{ k3sup_repair.patience }}"
        fail_on_crash: true
      failed_when: false
      register: k3sup_startup
      changed_when: not k3sup_startup.ready
      notify: restart the node
      when: k3sup_repair_restart is not defined
    - name: Restart a node that is stuck
      meta: flush_handlers
- name: Wait until the node is ready
  ready:
    timeout: "{{ k3sup_timeout('ready') }}"
    fail_on_crash: true
# The workloads may need the other broken nodes.
- name: Return the node to service
  include_tasks: maintenance-finish.yml
  vars: {drain_ready_timeout: 0}
  when: k3sup_repair_restart is defined and not run.past_fence
- name: Record the repair
  set_fact:
    k3sup_repaired: true
