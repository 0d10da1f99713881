# An inventory of real hosts, in Ansible's format. Each host needs an SSH server and a POSIX shell. Group and host
# variables may also be in files next to this one: group_vars/servers.yml, host_vars/server1.yml.
all:
  vars:
    # The cluster name, which is also used to name the client files on the control node.
    cluster_name: production
    # Upstream Kubernetes on the built-in node. For K3s, replace both lines with `distribution: k3s`.
    # docs/guide/getting-started.md compares them.
    distribution: builtin
    kubernetes_version: v1.34.3
    # The first run generates the token and stores it outside the inventory. To use your own, put `token: …` into a file
    # with mode 0600 and add `-e @that-file` to each run.

    ansible_user: ops
    ansible_become: true
    ansible_ssh_private_key_file: ~/.ssh/id_ed25519
    # By default, the key of a new host is accepted and a changed key is refused. `true` accepts only known keys.
    # ansible_host_key_checking: true
  children:
    # Servers are the etcd members. Use an odd number: three tolerate one failure, and five tolerate two.
    servers:
      hosts:
        server[1:3].example.com:
      vars:
        # Additional node settings, with the same keys as in the node's configuration file.
        config:
          node-label:
            - zone=a
    agents:
      hosts:
        agent1.example.com:
        agent2.example.com:
          ansible_host: 192.0.2.22
          ansible_port: 2222
