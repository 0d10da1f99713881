//! Faults of Kubernetes, its container runtime and its network.

use super::Fault;
use super::machines::{OPEN, drop_packets, unblock};
use crate::chaos::generator::Target::{Agent, Cluster, Node, Server};
use crate::chaos::testbed::Testbed;

pub const KUBERNETES: &[Fault] = &[
    Fault::new("kubelet-port-blocked", Node, "10250", |testbed, host| {
        // The rule includes the host's own API server, which may be the only one.
        drop_packets(testbed, host, "-p tcp --dport 10250");
    })
    .by_hand(OPEN, unblock),
    Fault::new("kubelet-hung", Node, "kubelet", |testbed, host| freeze(testbed, host, "kubelet"))
        .gone_if(has_no_frozen_process)
        .built_in_only(),
    Fault::new("api-server-hung", Server, "apiserver|api server", |testbed, host| {
        freeze(testbed, host, "kube-apiserver");
    })
    .built_in_only()
    .gone_if(has_no_frozen_process)
    .slow(),
    Fault::new("scheduler-hung", Server, "scheduler", |testbed, host| {
        freeze(testbed, host, "kube-scheduler");
    })
    .built_in_only()
    .gone_if(has_no_frozen_process)
    .slow(),
    Fault::new("containerd-hung", Node, "containerd|container runtime", |testbed, host| {
        freeze(testbed, host, "containerd");
    })
    .gone_if(has_no_frozen_process)
    .slow(),
    Fault::new("kube-proxy-hung", Node, "kube-proxy", |testbed, host| {
        freeze(testbed, host, "kube-proxy");
    })
    .built_in_only()
    .gone_if(has_no_frozen_process)
    .slow(),
    Fault::new("kubelet-missing", Node, "kubelet", |testbed, host| {
        testbed
            .shell(host, "pid=$(pidof kubelet) && rm $(readlink /proc/$pid/exe) && kill -9 $pid");
    })
    .built_in_only()
    .slow(),
    Fault::new("runc-broken", Agent, "runc|container|sandbox", |testbed, host| {
        let failure = r#"case "$*" in *" create "*) exit 1;; esac # fault"#;
        testbed.shell(host, &format!("sed -i '1a {failure}' /usr/local/sbin/runc"));
        // The fault shows only when a pod starts.
        testbed.kubectl("delete pod -l app=db --wait=false");
    })
    .by_hand("runc|runtime", |testbed, host| {
        testbed.shell(host, "sed -i '/# fault/d' /usr/local/sbin/runc");
    })
    .slow(),
    Fault::new("cordoned", Node, "cordon", |testbed, host| {
        testbed.kubectl(&format!("cordon {host}"));
    })
    .by_hand("uncordon", |testbed, host| {
        // An operation may have removed the node, which a selector tolerates.
        testbed.kubectl(&format!("uncordon -l kubernetes.io/hostname={host}"));
    })
    .gone_if(|testbed, _| {
        testbed.try_kubectl("get nodes -o jsonpath={..unschedulable}").is_ok_and(|it| it.is_empty())
    })
    .latent(),
    Fault::new("dns-scaled-to-zero", Cluster, "dns", |testbed, _| {
        testbed.kubectl("scale -n kube-system deployment/coredns --replicas=0");
    })
    // `up` repairs only the built-in node's DNS.
    .by_hand("kubectl -n kube-system scale", |testbed, _| {
        testbed.kubectl("scale -n kube-system deployment/coredns --replicas=2");
    }),
    Fault::new("dns-service-deleted", Cluster, "dns", |testbed, _| {
        testbed.kubectl("delete -n kube-system service/kube-dns --ignore-not-found");
    }),
    // The setting belongs to the machine's own network namespace.
    Fault::new("forwarding-off", Agent, "forward", |testbed, host| {
        testbed.shell(host, "sysctl net.ipv4.ip_forward=0");
    })
    .gone_if(|testbed, host| testbed.succeeds(host, "grep 1 /proc/sys/net/ipv4/ip_forward"))
    .slow(),
    Fault::new("service-rules-flushed", Node, "rules|kube-proxy", |testbed, host| {
        testbed.shell(host, "iptables -t nat -F KUBE-SERVICES");
    })
    .gone_if(|testbed, host| testbed.succeeds(host, "iptables -t nat -S KUBE-SERVICES | grep web"))
    .slow(),
    Fault::new("pod-traffic-blocked", Agent, "pod", |testbed, host| {
        for side in ["-s", "-d"] {
            drop_packets(testbed, host, &format!("-i host0 {side} 10.42.0.0/16"));
        }
        // K3s tunnels that traffic.
        drop_packets(testbed, host, "-i host0 -p udp --dport 8472");
    })
    .by_hand(OPEN, unblock)
    .slow(),
];

/// Stops a program that the node has started. On an overloaded machine, it may be between two runs.
fn freeze(testbed: &mut Testbed, host: &str, program: &str) {
    let node = format!("$(systemctl show -P MainPID {})", testbed.platform.service(host));
    let script = format!("kill -STOP $(pgrep -x {program} -P {node})");
    let error = || format!("{program} does not run on {host}");
    testbed.eventually(|it| it.succeeds(host, &script).ok_or_else(error));
}

fn has_no_frozen_process(testbed: &Testbed, host: &str) -> bool {
    testbed.succeeds(host, "! ps -eo stat= | grep T")
}
