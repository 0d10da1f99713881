# Turns the machine that runs it into a cluster with the image in app.tar. See docs/guide/trying.md.
all:
  vars:
    cluster_name: ci
    kubernetes_version: v1.34.3
    kubernetes_images: ["{{ inventory_dir }}/app.tar"]
    manifests: [app.yaml]
  children:
    servers:
      hosts:
        runner: {ansible_connection: local}
