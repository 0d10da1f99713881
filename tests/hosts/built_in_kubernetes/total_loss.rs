//! The loss of the control node and of all servers.

use serde_json::json;

use super::cluster::{Cluster, WEB};
use crate::pods::IMAGE;
use crate::support::wait_for;

/// Restores a running cluster of any size from a bundle that a new control node has fetched. The
/// agents keep running.
pub fn a_bundle_alone_restores_the_cluster(cluster: &mut Cluster) {
    let forget_state = |cluster: &Cluster| std::fs::remove_dir_all(cluster.fleet.bundle()).unwrap();
    cluster.kubectl("create secret generic login --from-literal=PASSWORD=survives");
    forget_state(cluster);
    assert!(cluster.ok("up", &["--yes"]).contains("nothing to change"));

    let [bundle, passphrase] =
        ["backup.age", "passphrase"].map(|name| cluster.file(name).display().to_string());
    std::fs::write(&passphrase, "correct horse").unwrap();
    cluster.ok("snapshot", &["save"]);
    cluster
        .ok("snapshot", &["fetch", "latest", "--file", &bundle, "--passphrase-file", &passphrase]);

    forget_state(cluster);
    wipe_servers(cluster);
    cluster.ok("restore", &["--snapshot", &bundle, "--passphrase-file", &passphrase, "--yes"]);

    // The pod is new, so its Secret comes from the restored store. It also waits for a new name.
    cluster.kubectl("create service clusterip after-restore --tcp=80");
    let script = "until nslookup -type=a after-restore.default.svc.cluster.local >/dev/null 2>&1; \
                  do sleep 1; done; echo $PASSWORD";
    let container = json!({
        "name": "reader",
        "image": IMAGE,
        "command": ["sh", "-c", script],
        "envFrom": [{ "secretRef": { "name": "login" } }],
    });
    let pod = json!({ "spec": { "containers": [container] } });
    cluster.kubectl(&format!("run reader --image={IMAGE} --restart=Never '--overrides={pod}'"));
    cluster.wait_for_output("logs reader", "survives\n");
    for machine in cluster.fleet.machines() {
        wait_for("the Service to serve", || cluster.is_serving(&machine.name, WEB).then_some(()));
    }
    cluster.kubectl("delete pod/reader secret/login service/after-restore");
}

/// Cuts the power of all servers, and starts them without any file of the node.
fn wipe_servers(cluster: &mut Cluster) {
    let fleet = &mut cluster.fleet;
    let servers = fleet.groups["servers"].clone();
    for server in &servers {
        fleet.on(server, "systemctl --quiet disable k3sup");
        fleet.switch_off(server);
    }
    for server in &servers {
        fleet.switch_on(server);
    }
    for server in &servers {
        fleet.network.wait(fleet.machine(server));
        fleet.on(
            server,
            "rm -rf /etc/k3sup /etc/systemd/system/k3sup* /usr/local/*/k3sup* /var/lib/k3sup* \
             /var/lib/kubelet/* /var/lib/cni && systemctl daemon-reload",
        );
    }
}
