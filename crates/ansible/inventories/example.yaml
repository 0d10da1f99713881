# An inventory of real hosts, in Ansible's form. Each needs an SSH server and a POSIX shell.
# Group and host variables may also stand in files beside this one: group_vars/servers.yml,
# host_vars/server1.yml.
all:
  vars:
    # The cluster's name; it names the client files on this machine.
    cluster_name: production
    # What is provisioned: `embedded` (this program's own node) or `k3s`.
    distribution: embedded
    # The token is made by the first run and kept outside the inventory. To bring your own, put
    # `token: …` into a file with mode 0600 and add `-e @that-file` to each run.

    ansible_user: ops
    ansible_become: true
    ansible_ssh_private_key_file: ~/.ssh/id_ed25519
    # Host keys: a new host's key is learned, a changed one refused. `true` wants all keys known.
    # ansible_host_key_checking: true
  children:
    # Members of the store. An odd number: three survive the loss of one, five of two.
    servers:
      hosts:
        server[1:3].example.com:
      vars:
        # More settings of the node, as in its configuration file.
        config:
          node-label:
            - zone=a
    agents:
      hosts:
        agent1.example.com:
        agent2.example.com:
          ansible_host: 192.0.2.22
          ansible_port: 2222
