//! A stock Debian 13 with its own kernel: cgroup v2, modules, swap, ufw, Docker and SELinux.
//!
//! Each test declares its virtual machine first, so that it outlives the pause of a failed fleet.

mod clock;
mod qemu;
mod selinux;

use serde_json::json;

use self::qemu::{NAME, VirtualMachine, run, succeeds};
use crate::built_in_kubernetes::cluster::{Cluster, HOSTS, WEB, application};
use crate::fleet::Fleet;
use crate::pods::IMAGE;
use crate::support::kubernetes::VERSION;
use crate::support::{prerequisites, shown, wait_for};

const UFW: &str = "ufw allow 22/tcp; ufw --force enable";

const SWAP: &str = "fallocate -l 256M /swap; chmod 600 /swap; mkswap /swap; \
    echo /swap none swap sw >>/etc/fstab; swapon -a";

const DOCKER: &str = "tar -cC /usr/bin busybox -C /etc debian_version | docker import - web; \
    docker run -d --name web --restart always --stop-timeout 1 -p 8000:80 web /busybox httpd -f -h /";

#[test]
#[ignore = "needs QEMU and root: run `cargo xtask vm`"]
fn manual_pods_run_with_containerd_1() {
    pods_run_beside_docker("1.7", |_| ());
}

#[test]
#[ignore = "needs QEMU and root: run `cargo xtask vm`"]
fn manual_pods_run_with_containerd_2() {
    let dir = prerequisites::variable("K3SUP_TEST_CONTAINERD", "the programs of containerd 2");
    pods_run_beside_docker("2.", |fleet| {
        for name in ["containerd", "containerd-shim-runc-v2", "ctr"] {
            qemu::install(fleet, dir.as_ref(), name);
        }
        run(fleet, "systemctl restart containerd docker");
    });
}

fn pods_run_beside_docker(containerd: &str, prepare: impl Fn(&Fleet)) {
    let (machine, mut cluster);
    cluster = Cluster::boot(VERSION, &HOSTS[..1]);
    machine = VirtualMachine::boot(&mut cluster.fleet, "agents", "");
    prepare(&cluster.fleet);
    run(&cluster.fleet, &[UFW, SWAP, DOCKER].join("; "));
    std::fs::write(cluster.file("web.yaml"), application("web", WEB, 1).to_string()).unwrap();
    // None of the containers' adjustments apply.
    cluster.fleet.vars.insert("agents", json!({ "config": { "pause-image": IMAGE } }).to_string());
    let (_, findings) = cluster.run("preflight", &[]);
    assert!(findings.contains("on 10250") && findings.contains("`firewall: true`"), "{findings}");

    // Nothing listens at this proxy, so a connection that uses it fails.
    cluster.fleet.common +=
        "    firewall: true\n    service_environment: {HTTPS_PROXY: 'http://10.77.0.1:3128'}\n";
    assert!(!cluster.run("preflight", &[]).1.contains("10250"));
    cluster.ok("up", &["--yes"]);
    let runtime = cluster.kubectl("get node vm -o jsonpath={..containerRuntimeVersion}");
    assert!(runtime.starts_with(&format!("containerd://{containerd}")), "{runtime}");
    assert_pods_work(&cluster);
    assert_docker_works(&cluster.fleet);

    let boot = |fleet: &Fleet| run(fleet, "cat /proc/sys/kernel/random/boot_id");
    let previous_boot = boot(&cluster.fleet);
    cluster.ok("reboot", &["--all", "--yes", "--limit", NAME]);
    assert_ne!(boot(&cluster.fleet), previous_boot);
    run(&cluster.fleet, "grep /swap /proc/swaps; ufw status | grep 'Status: active'");
    assert_pods_work(&cluster);
    assert!(cluster.ok("up", &["--yes"]).contains("nothing to change"));

    let container = assert_docker_works(&cluster.fleet);
    cluster.ok("reset", &["--yes"]);
    let remains = "{ cat /proc/mounts /proc/[0-9]*/cgroup; iptables-save; ip -br link; ip route; ls /var/lib; } \
        | grep -E 'k3sup|kubelet/|kubepods|KUBE|cni0|10\\.42\\.|10250' || true";
    assert_eq!(run(&cluster.fleet, remains), "");
    assert_eq!(assert_docker_works(&cluster.fleet), container);
    drop(machine);
}

/// Runs a pod on the virtual machine that logs its cgroup v2 limits, and calls a Service by name.
fn assert_pods_work(cluster: &Cluster) {
    let script = "cd /sys/fs/cgroup; /busybox cat memory.max memory.swap.max; \
        until timeout 20 wget -qO- http://web.default.svc.cluster.local/; do sleep 2; done";
    let container = json!({
        "name": "client",
        "image": IMAGE,
        "command": ["sh", "-c", format!("exec 2>/dev/null; {script}")],
        "resources": { "limits": { "memory": "64Mi" } },
    });
    let pod = json!({ "spec": { "nodeName": NAME, "containers": [container] } });
    cluster.kubectl(&format!("run client --restart=Never --image={IMAGE} --overrides='{pod}'"));
    cluster.kubectl("wait pod/client --for=jsonpath={.status.phase}=Succeeded --timeout=10m");
    assert_eq!(cluster.kubectl("logs client"), "67108864\n0\nserved\n");
    cluster.kubectl("delete pod client");
}

/// Calls Docker's container from another host, and returns its process ID.
fn assert_docker_works(fleet: &Fleet) -> String {
    let call = format!("curl -fm 10 http://{}:8000/debian_version", fleet.other_hosts[NAME]);
    wait_for("Docker's published port", || {
        fleet.network.on(fleet.machine("server1"), &call).status.success().then_some(())
    });
    run(fleet, "docker inspect -f '{{.State.Pid}}' web")
}

#[test]
#[ignore = "needs QEMU and root: run `cargo xtask vm`"]
fn manual_a_server_behind_ufw_shares_the_virtual_ip() {
    let (machine, mut fleet);
    fleet = Fleet::boot(&HOSTS[..1]);
    fleet.groups.insert("servers", vec!["server1".to_owned()]);
    machine = VirtualMachine::boot(&mut fleet, "servers", "cgroup_disable=memory");
    run(&fleet, &format!("{UFW}; test ! -e /usr/sbin/keepalived"));
    fleet.common = "    firewall: true\n    api_vip: 10.77.0.100\n".to_owned();
    fleet.ok("up", &["--yes"]);
    // Only the holder sends advertisements.
    run(&fleet, "systemctl is-active k3sup-vip; systemctl stop k3sup-vip");
    let admitted = r"iptables-save -c | grep -E '^\[[1-9].* ufw-user-input .*-p (vrrp|112) '";
    wait_for("ufw to admit VRRP", || succeeds(&fleet, admitted).then_some(()));

    let kubernetes = format!("kubernetes_version={VERSION}");
    let findings = shown(&fleet.run(&["preflight", "-i", &fleet.inventory(), "-e", &kubernetes]));
    assert!(findings.contains("bad: vm: the memory cgroup is disabled"), "{findings}");
    drop(machine);
}
