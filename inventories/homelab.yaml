# Three machines with a virtual IP, addresses for Services, metrics, an ingress and snapshots in S3. Copy it, and change
# the addresses, the user and the bucket. Local volumes and network policies need no setting.
all:
  vars:
    cluster_name: homelab
    distribution: builtin
    kubernetes_version: v1.34.3
    ansible_user: ops
    ansible_become: true

    # Free addresses in the servers' subnet, outside the range of the DHCP server.
    api_vip: 192.0.2.10
    service_addresses: 192.0.2.200-192.0.2.220

    # The first run waits for the charts' images.
    manifests_timeout: 600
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
          # One of `service_addresses`. Point the host names of your Ingresses at it.
          service: {spec: {loadBalancerIP: 192.0.2.200}}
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
