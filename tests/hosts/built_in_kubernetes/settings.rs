//! The settings that the built-in node shares with K3s: registries and the kubelet's configuration.

use serde_json::json;

use super::cluster::Cluster;
use crate::pods::IMAGE;
use crate::support::wait_for;

const MIRROR: &str = "10.77.0.11:5000";

/// Nothing listens here, so `kubectl exec` fails if the API server uses it.
const PROXY: &str = "http://10.77.0.1:3128";

const PASSWORD: &str = "pass\"word";

/// The registry's user, with the bcrypt hash of [`PASSWORD`].
const HTPASSWD: &str = "puller:$2b$04$W0.T5Q590fN3oaVhMvzmMe8s.GyqgFjm3MgCa7IEBeyup8onOUKgy";

/// Returns the lines of the inventory.
pub fn variables() -> String {
    let registries = json!({
        "mirrors": { "upstream.test": { "endpoint": [format!("http://{MIRROR}/v2/cache")] } },
        "configs": { MIRROR: { "auth": { "username": "puller", "password": PASSWORD } } },
    });
    format!(
        "    k3s_registries: {registries}\n    kubelet_config: {{maxPods: 42, healthzPort: 10247}}\n    \
         service_environment: {{HTTPS_PROXY: '{PROXY}'}}\n"
    )
}

pub fn kubectl_on_the_server_shows_the_kubelets_setting(cluster: &mut Cluster) {
    let command = "kubectl get node server1 -o jsonpath={.status.capacity.pods}";
    assert_eq!(cluster.fleet.on("server1", command), "42");
    let wrong_unit = "{kubelet_config: {evictionHard: {memory.available: 900Ti}}}";
    let (code, output) = cluster.run("up", &["--yes", "-e", wrong_unit]);
    assert!(code == Some(6) && output.contains("would evict all pods"), "{output}");
}

/// The mirror is Debian's docker-registry.
pub fn an_image_comes_from_a_mirror_with_a_password(cluster: &Cluster) {
    let (fleet, machine) = (&cluster.fleet, cluster.fleet.machine("server1"));
    let config = json!({
        "version": 0.1,
        "storage": { "inmemory": {} },
        "http": { "addr": MIRROR },
        "auth": { "htpasswd": { "realm": "test", "path": "/root/htpasswd" } },
    });
    std::fs::write(machine.root.join("root/registry.yml"), config.to_string()).unwrap();
    std::fs::write(machine.root.join("root/htpasswd"), HTPASSWD).unwrap();
    fleet.on(
        "server1",
        "dpkg -x /var/cache/apt/archives/docker-registry_*.deb /opt/registry && \
         systemd-run -q /opt/registry/usr/bin/docker-registry serve /root/registry.yml",
    );
    let push = format!(
        "ctr -a /run/k3sup/containerd/containerd.sock -n k8s.io images push --plain-http \
         --user 'puller:{PASSWORD}' {MIRROR}/cache/app:1 {IMAGE}"
    );
    wait_for("the registry", || fleet.network.on(machine, &push).status.success().then_some(()));
    cluster
        .kubectl("run mirrored --image=upstream.test/app:1 --restart=Never --command -- sleep 0");
    cluster.wait_for_output("get pod mirrored -o jsonpath={.status.phase}", "Succeeded");
    cluster.kubectl("delete pod mirrored");
}

pub fn the_packages_own_containerd_does_not_run(cluster: &Cluster) {
    let state = "systemctl show --value -p ActiveState -p UnitFileState containerd";
    assert_eq!(cluster.fleet.on("server1", state), "inactive\ndisabled");
}
