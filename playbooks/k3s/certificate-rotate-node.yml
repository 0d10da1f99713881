# Rotates the certificates of the host's node. The node is started again even if the rotation fails.

- name: Prepare the node for the restart
  import_tasks: maintenance-start.yml
- name: Rotate the certificates while K3s is stopped
  block:
    - name: Stop the service
      service:
        name: "{{ layout.service }}"
        state: stopped
    - name: Rotate the certificates
      command:
        argv: ["{{ layout.binary }}", certificate, rotate, --data-dir, "{{ layout.data_dir }}"]
  always:
    - name: Start the service
      service:
        name: "{{ layout.service }}"
        state: started
        timeout: "{{ k3sup_timeout('start') }}"
    - name: Wait until the node is ready
      ready:
        timeout: "{{ k3sup_timeout('ready') }}"
    - name: Return the node to service
      import_tasks: maintenance-finish.yml
