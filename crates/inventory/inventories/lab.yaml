# Three servers and two agents on this machine: real SSH, no root, no containers.
#   k3sup-rs up -i inventories/lab.yaml
# To run a second lab, copy this file and change `cluster_name` and the addresses.
all:
  vars:
    cluster_name: lab
    ansible_connection: lab
  children:
    servers:
      hosts:
        server1: {ansible_host: 127.77.0.11}
        server2: {ansible_host: 127.77.0.12}
        server3: {ansible_host: 127.77.0.13}
    agents:
      hosts:
        agent1: {ansible_host: 127.77.0.21}
        agent2: {ansible_host: 127.77.0.22}
