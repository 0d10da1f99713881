# Makes a stopped K3s issue new certificates at its next start.

- name: Rotate the certificates
  command:
    argv: ["{{ layout.binary }}", certificate, rotate, --data-dir, "{{ layout.data_dir }}"]
