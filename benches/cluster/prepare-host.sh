#!/bin/sh
# Prepares a host for kubeadm. The arguments are its address and the pause image.
set -e
number=${1##*.}
mkdir -p /etc/containerd /etc/cni/net.d
cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$2"
containerd.snapshotter = "native"
cni.bin_dir = "/usr/lib/cni"
END
cat >/etc/cni/net.d/pods.conf <<END
{"cniVersion": "0.4.0", "name": "pods", "type": "bridge", "isDefaultGateway": true,
 "ipam": {"type": "host-local", "subnet": "10.42.$number.0/24"}}
END
cat >/etc/systemd/system/kubelet.service <<'END'
[Service]
EnvironmentFile=/var/lib/kubelet/kubeadm-flags.env
ExecStart=/usr/local/bin/kubelet --config=/var/lib/kubelet/config.yaml --kubeconfig=/etc/kubernetes/kubelet.conf \
    --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf $KUBELET_KUBEADM_ARGS
Restart=always
RestartSec=1
END
cat >/etc/systemd/system/kube-proxy.service <<END
[Service]
ExecStart=/usr/local/bin/kube-proxy --kubeconfig=/etc/kubernetes/admin.conf --conntrack-max-per-core=0
END
apt-get install -y --no-install-recommends -o Dpkg::Options::=--force-confold containerd runc containernetworking-plugins iptables
systemctl start containerd
for archive in /usr/local/bin/*.tar; do
    ctr --namespace k8s.io images import --snapshotter native "$archive"
    rm "$archive"
done
for other in 11 12 13; do
    [ "$other" = "$number" ] || ip route add "10.42.$other.0/24" via "${1%.*}.$other"
done
