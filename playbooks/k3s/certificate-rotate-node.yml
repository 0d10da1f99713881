# Rotates the certificates of the host's node. The node is started again even if the rotation fails.

- name: Rotate the certificates while K3s is stopped
  node_disruption:
    kind: offline
    apply: k3s/certificate-issue.yml
