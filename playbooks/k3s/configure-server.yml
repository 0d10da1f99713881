# Writes all of a server's files except the token and the join configuration.

- name: Check the encryption of Secrets
  import_tasks: k3s/encryption.yml
- name: Install K3s
  import_tasks: k3s/install.yml
- name: Configure the server
  import_tasks: k3s/server.yml
