//! Creates the cluster with kubeadm, from images of the same programs.
//!
//! The hosts are prepared in parallel, and join in turn. kubeadm gets less to do than `up`: there are
//! no preflight checks, virtual IP, DNS or test pods, the routes are static, and kube-proxy is a service.

use std::path::PathBuf;
use std::process::Command;

use serde_json::json;

use crate::cluster::{Cluster, HOSTS};
use crate::pods::{IMAGE, pack_image};
use crate::support::kubernetes::{VERSION, programs};
use crate::support::shown;

const COMPONENTS: [&str; 3] = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"];

const PREPARE_HOST: &str = include_str!("prepare-host.sh");

/// Copies the program `$0` and its libraries into the current directory.
const COPY_PROGRAM: &str = r#"program=$(command -v "$0"); install -D -t bin "$program"
for library in $(ldd "$program" /bin/sh | grep -o '[[:space:]]/[^ ]*'); do
    install -D -t lib "$library"
    case $library in */ld-*) install -D "$library" ".$library" ;; esac
done"#;

fn run(command: &mut Command) -> String {
    let output = command.output().expect("the program runs");
    assert!(output.status.success(), "{command:?}: {}", shown(&output));
    String::from_utf8_lossy_owned(output.stdout)
}

fn etcd_version() -> String {
    run(Command::new("etcd").arg("--version")).split_whitespace().nth(2).unwrap().to_owned()
}

pub(crate) fn pack_images(cluster: &Cluster) {
    let components =
        COMPONENTS.map(|name| (name, programs(VERSION).join(name), VERSION.to_owned()));
    for (name, program, tag) in
        components.into_iter().chain([("etcd", PathBuf::from("etcd"), etcd_version())])
    {
        let files = tempfile::tempdir().unwrap();
        run(Command::new("sh").args(["-ec", COPY_PROGRAM]).arg(program).current_dir(&files));
        pack_image(
            &format!("k3sup.test/{name}:{tag}"),
            files.path(),
            &[],
            &cluster.file(&format!("{name}.tar")),
        );
    }
}

pub(crate) fn create(cluster: &Cluster) {
    let fleet = &cluster.fleet;
    std::thread::scope(|scope| {
        for machine in fleet.machines() {
            scope.spawn(move || {
                copy_files(cluster, &machine.address);
                fleet.on(
                    &machine.name,
                    &format!("set -- {} {IMAGE}\n{PREPARE_HOST}", machine.address),
                );
            });
        }
    });
    let key = hex::encode(rand::random::<[u8; 32]>());
    std::fs::write(fleet.machine("server1").root.join("root/kubeadm.yaml"), configuration(&key))
        .unwrap();
    fleet.on(
        "server1",
        "kubeadm init --config kubeadm.yaml --upload-certs && systemctl start kube-proxy",
    );
    let join = fleet.on("server1", "kubeadm token create --print-join-command");
    for (host, ..) in &HOSTS[1..3] {
        let options = format!("--control-plane --certificate-key {key} --skip-phases preflight");
        fleet.on(host, &format!("{join} {options} && systemctl start kube-proxy"));
    }
    std::fs::create_dir_all(fleet.bundle()).unwrap();
    let kubeconfig = fleet.machine("server1").root.join("etc/kubernetes/admin.conf");
    std::fs::copy(kubeconfig, fleet.bundle().join("kubeconfig")).unwrap();
    cluster.kubectl("wait --for=condition=Ready nodes --all --timeout=5m");
}

fn copy_files(cluster: &Cluster, address: &str) {
    let mut scp = cluster.fleet.network.command("scp");
    scp.args(["-F", "none", "-c", "aes256-gcm@openssh.com", "-i"]).arg(cluster.fleet.network.key());
    scp.args(["-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null"]);
    scp.args(["kubeadm", "kubelet", "kubectl", "kube-proxy"].map(|it| programs(VERSION).join(it)));
    let images = COMPONENTS.into_iter().chain(["etcd", "busybox"]);
    scp.args(images.map(|name| cluster.file(&format!("{name}.tar"))));
    run(scp.arg(format!("root@{address}:/usr/local/bin")));
}

fn configuration(key: &str) -> String {
    let version = "kubeadm.k8s.io/v1beta4";
    let documents = [
        json!({
            "apiVersion": version, "kind": "InitConfiguration",
            "certificateKey": key, "skipPhases": ["preflight", "addon"],
        }),
        json!({
            "apiVersion": version, "kind": "ClusterConfiguration",
            "kubernetesVersion": VERSION, "controlPlaneEndpoint": "10.77.0.11:6443",
            "encryptionAlgorithm": "ECDSA-P256", "imageRepository": "k3sup.test",
            "etcd": { "local": { "imageTag": etcd_version() } },
            "networking": { "serviceSubnet": "10.43.0.0/16" },
        }),
        json!({
            "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
            "cgroupDriver": "cgroupfs", "failSwapOn": false,
        }),
    ];
    documents.map(|it| format!("---\n{it}\n")).concat()
}
