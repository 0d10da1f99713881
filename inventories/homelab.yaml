# Three machines with a virtual IP, local volumes, metrics, a load balancer for Services, an ingress and snapshots in S3.
# Copy it together with files/homelab.yaml.j2, and change the addresses, the user and the bucket.
#
# The add-ons are their makers' releases, and the checksums are those of the files at their Git tags. docs/reference/support.md
# says how they were tested. K3s includes such add-ons, and needs none of these.
all:
  vars:
    cluster_name: homelab
    distribution: builtin
    kubernetes_version: v1.34.3
    ansible_user: ops
    ansible_become: true

    # Free addresses in the servers' subnet, outside the range of the DHCP server.
    api_vip: 192.0.2.10
    homelab_service_addresses: 192.0.2.200-192.0.2.220
    # One of the Services' addresses. Point the host names of your Ingresses at it.
    homelab_ingress_address: 192.0.2.200

    # The first run waits for the add-ons' images.
    manifests_timeout: 600
    manifests:
      # Volumes in /opt/local-path-provisioner. Each is on one node, and is not part of the snapshots.
      - src: https://raw.githubusercontent.com/rancher/local-path-provisioner/v0.0.37/deploy/local-path-storage.yaml
        sha256: 9781b39c24f3f651bd6d6e41b561e04e4904bbdb6d4f8c7a6009df3a702dcd65
      # Services of the type LoadBalancer. A firewall must admit TCP and UDP port 7946 between the nodes.
      - src: https://raw.githubusercontent.com/metallb/metallb/v0.16.1/config/manifests/metallb-native.yaml
        sha256: bf25feebb7582ca7df845efd52ffbc2960d6cbf4cfc972f47fded9f788b67f0b
      - files/homelab.yaml.j2

    charts:
      # `kubectl top` and autoscaling. The kubelets' certificates have a CA of their own.
      - name: metrics-server
        chart: metrics-server
        repo: https://kubernetes-sigs.github.io/metrics-server/
        version: 3.13.1
        values:
          args: [--kubelet-certificate-authority=/etc/kubelet-ca/ca.crt]
          extraVolumes: [{name: kubelet-ca, configMap: {name: kubelet-ca}}]
          extraVolumeMounts: [{name: kubelet-ca, mountPath: /etc/kubelet-ca, readOnly: true}]
          # It reads that CA only at its start. This restarts it when it can read no kubelet, as after `certificate rotate-ca`.
          livenessProbe: {httpGet: {path: /readyz}, initialDelaySeconds: 60}
      # Serves Ingresses on ports 80 and 443. The replicas, the budget and the sleep keep it serving while a node is drained.
      - name: traefik
        chart: traefik
        repo: https://traefik.github.io/charts
        version: 41.3.0
        namespace: traefik
        values:
          global: {checkNewVersion: false}
          service: {annotations: {metallb.io/loadBalancerIPs: "{{ homelab_ingress_address }}"}}
          deployment: {replicas: 2, lifecycle: {preStop: {sleep: {seconds: 5}}}}
          podDisruptionBudget: {enabled: true, maxUnavailable: 1}

    snapshot:
      schedule: "0 */6 * * *"
      retention: 8
      s3:
        endpoint: s3.example.org
        bucket: backups
        folder: homelab
        access_key: "{{ lookup('env', 'S3_ACCESS_KEY') }}"
        secret_key: "{{ lookup('env', 'S3_SECRET_KEY') }}"
  children:
    servers:
      hosts:
        server1: {ansible_host: 192.0.2.11}
        server2: {ansible_host: 192.0.2.12}
        server3: {ansible_host: 192.0.2.13}
