# Refuses to rotate CAs or encryption keys on a K3s whose servers would not load the new ones.
#
# A starting server with `server:` fetches the bootstrap data from that peer. Before March 2025 the peer answered from
# its own disk, not from the datastore (k3s pkg/cluster/bootstrap.go, `serveBootstrap`). New CAs then never arrive, and
# a server that has a newer key than its peer refuses to start. A single server, and servers with an external datastore,
# read the datastore.

- name: Read the K3s version
  command:
    argv: ["{{ layout.binary }}", --version]
  changed_when: false
  check_mode: false
  register: k3s_version_output
- name: Refuse a K3s that copies keys from a peer's disk
  fail:
    msg: >-
      {{ inventory_hostname }} has {{ k3s_version_output.stdout.splitlines()[0] }}, whose servers copy CAs and
      encryption keys from another server's disk when they start, so a rotation would be lost or would keep a server
      from starting. Nothing was changed. Upgrade to 1.29.15, 1.30.11, 1.31.7, 1.32.3 or later first: k3sup-rs upgrade
  when:
    - groups.servers | length > 1 and not k3s_external
    - not k3s_version_output.stdout | k3sup.k3s_supports('keys_from_datastore')
