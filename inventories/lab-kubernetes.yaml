# A Kubernetes control plane of three servers on this machine: no root, no containers. kubectl
# works, but pods need real hosts.
#   k3sup-rs up -i inventories/lab-kubernetes.yaml
# `up` downloads the release. To use programs that you have, add `-e kubernetes_bin_dir=DIRECTORY`.
all:
  vars:
    cluster_name: lab-kubernetes
    ansible_connection: lab
    kubernetes_version: v1.34.3
  children:
    servers:
      hosts:
        server1: {ansible_host: 127.77.1.11}
        server2: {ansible_host: 127.77.1.12}
        server3: {ansible_host: 127.77.1.13}
