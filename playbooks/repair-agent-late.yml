# Stops an agent that is still broken now that the servers and the load balancers are set up. The caller writes its
# files and starts it.

- name: Let the node recover by itself
  ready:
    timeout: "{{ k3sup_repair.grace }}"
    fail_on_crash: true
  failed_when: false
  register: k3sup_grace
- name: Stop the broken agent
  when: not k3sup_grace.ready
  block:
    - name: Unblock the service
      import_tasks: unblock-service.yml
    - name: Stop the service
      service:
        name: "{{ layout.service }}"
        state: stopped
