# Restarts a K3s server.

- name: Restart the node
  node_disruption:
    kind: restart
