//! Servers leave a real K3s, whose own controllers and restarts compete with the removal.

use crate::fleet::Fleet;
use crate::k3s::fleet;
use crate::machines::Login;
use crate::support::wait_for;

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_shrinks_to_one_server() {
    let hosts = [("server1", 11), ("server2", 12), ("server3", 13)];
    let mut fleet = fleet(&hosts.map(|(name, address)| (name, address, Login::Root)));
    fleet.ok("up", &["--yes"]);

    // Deleting a Node takes longest when its server runs K3s's controllers.
    let leaving = controller_leader(&fleet);
    fleet.ok("remove", &[&leaving, "--yes"]);
    assert_has_left(&mut fleet, &leaving);

    // Each of two servers is needed for quorum, so it is removed while it runs.
    fleet.ok("replace", &[&controller_leader(&fleet), "--yes", "--force"]);
    assert_matches_the_inventory(&fleet);

    let leaving = controller_leader(&fleet);
    fleet.ok("remove", &[&leaving, "--yes"]);
    assert_has_left(&mut fleet, &leaving);

    fleet.groups.entry("servers").or_default().push(leaving.clone());
    fleet.ok("up", &["--yes"]);
    fleet.ok("reset", &["--limit", &leaving, "--yes"]);
    assert_has_left(&mut fleet, &leaving);
}

/// Returns the server that runs K3s's controllers. Old releases record it in a `ConfigMap`.
fn controller_leader(fleet: &Fleet) -> String {
    let servers = &fleet.groups["servers"];
    let read = "k3s kubectl -n kube-system get configmap/k3s lease/k3s --ignore-not-found -o yaml";
    wait_for("K3s to elect a leader", || {
        let record = fleet.on(&servers[0], read);
        servers.iter().find(|name| record.contains(name.as_str())).cloned()
    })
}

fn assert_has_left(fleet: &mut Fleet, name: &str) {
    fleet.groups.entry("servers").or_default().retain(|server| server != name);
    assert_matches_the_inventory(fleet);
}

fn assert_matches_the_inventory(fleet: &Fleet) {
    let mut servers = fleet.groups["servers"].clone();
    servers.sort();
    let nodes =
        fleet.on(&servers[0], "k3s kubectl get nodes -o jsonpath={.items[*].metadata.name}");
    assert_eq!(nodes, servers.join(" "));
    let status = fleet.ok("status", &["--output", "json"]);
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    assert_eq!(status["members"].as_array().unwrap().len(), servers.len(), "{status:#}");
    // No server has crashed, and no controller had to remove a member, which can make it hang.
    let search = "journalctl -u k3s | grep -e 'Removing name=' -e 'Scheduled restart job' || true";
    for server in &servers {
        assert_eq!(fleet.on(server, search), "", "{server}");
    }
}
