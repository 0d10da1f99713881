# Waits until K3s reports that Secrets are encrypted and that all servers have the same keys.
- name: Wait until all servers have the same keys
  command:
    argv: ["{{ layout.binary }}", secrets-encrypt, status, --output=json, "--data-dir={{ layout.data_dir }}", "--server=https://{{ k3sup_node.supervisor }}"]
  changed_when: false
  register: status_output
  until: status_output.rc == 0 and status_output.stdout | k3sup.encryption_state == 'encrypted'
  retries: 60
  delay: 2
  when: inventory_hostname == encryption_server | default(servers | selectattr('api') | map(attribute='name') | first)
