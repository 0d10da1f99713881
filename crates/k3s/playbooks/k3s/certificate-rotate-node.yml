# New certificates for a host's node. It runs again afterwards, also when it keeps the old ones.

- name: New certificates while it is stopped
  block:
    - name: Stop
      service:
        name: "{{ layout.service }}"
        state: stopped
    - name: New certificates at the next start
      command:
        argv: ["{{ layout.binary }}", certificate, rotate, --data-dir, "{{ layout.data_dir }}"]
  always:
    - name: Start
      service:
        name: "{{ layout.service }}"
        state: started
        timeout: "{{ k3s_start_timeout | default(300) }}"
    - name: Ready
      ready:
        timeout: 300
