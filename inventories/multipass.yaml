# The virtual machines that multipass/provision creates. Their addresses are known only once they run, so the script
# writes them to a variables file. Pass it to each command: -e @multipass/.state/addresses.yaml. See docs/guide/trying.md.
all:
  vars:
    cluster_name: multipass
    kubernetes_version: v1.34.3
    ansible_host: "{{ addresses[inventory_hostname] }}"
    ansible_user: ubuntu
    ansible_become: true
    ansible_ssh_private_key_file: "{{ inventory_dir }}/../multipass/.state/id"
    # Multipass reuses addresses for machines with other host keys, so these hosts get their own known_hosts file.
    ansible_ssh_common_args: "-o UserKnownHostsFile={{ inventory_dir }}/../multipass/.state/known_hosts"
  children:
    servers:
      hosts:
        server[1:3]:
    agents:
      hosts:
        agent1:
    loadbalancers:
      hosts:
        lb1:
