# The virtual machines of vagrant/Vagrantfile. Run vagrant/provision first to write their SSH configuration. See
# docs/guide/trying.md.
all:
  vars:
    cluster_name: vagrant
    kubernetes_version: v1.34.3
    # This file has the address, port, user and key of each host, by name. Recreated machines have new keys.
    ansible_ssh_common_args: >-
      -F {{ inventory_dir }}/../vagrant/.vagrant/ssh-config
    ansible_become: true
  children:
    servers:
      hosts:
        server1: {node_ip: 192.168.56.11}
        server2: {node_ip: 192.168.56.12}
        server3: {node_ip: 192.168.56.13}
    agents:
      hosts:
        agent1: {node_ip: 192.168.56.21}
    loadbalancers:
      hosts:
        lb1: {node_ip: 192.168.56.31}
