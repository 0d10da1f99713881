//! The servers' virtual IP.

use super::cluster::Cluster;
use crate::support::wait_for;

const ADDRESS: &str = "10.77.0.10";

/// Adds the address to the inventory.
pub fn configure(cluster: &mut Cluster) {
    cluster.fleet.common = format!("{}    api_vip: {ADDRESS}\n", cluster.fleet.common);
}

pub fn serves_kubectl(cluster: &Cluster) {
    let line = format!("--server=https://{ADDRESS}:6443 get namespace default -o name");
    cluster.wait_for_output(&line, "namespace/default\n");
}

pub fn only_clients_use_the_address(cluster: &mut Cluster) {
    let kubeconfig = std::fs::read_to_string(cluster.fleet.bundle().join("kubeconfig")).unwrap();
    assert!(kubeconfig.contains(&format!("https://{ADDRESS}:6443")));
    serves_kubectl(cluster);
    let addresses = cluster.kubectl("get nodes,endpointslices -o jsonpath={..addresses}");
    assert!(addresses.contains("10.77.0.11") && !addresses.contains(ADDRESS), "{addresses}");
    // A package's sample configuration, whose service does not run, must not get in the way.
    let sample =
        "systemctl disable keepalived; echo virtual_router_id 10 >/etc/keepalived/keepalived.conf";
    cluster.fleet.on("server1", sample);
    let (code, output) = cluster.run("up", &["--check"]);
    assert_eq!(code, Some(0), "{output}");
    // The first is the control node's address.
    for (address, reason) in [("10.77.0.1", "is in use by"), ("10.77.1.10", "is outside")] {
        let (code, output) = cluster.run("up", &["--yes", "-e", &format!("api_vip={address}")]);
        assert!(code != Some(0) && output.contains(reason), "{output}");
    }
    let variables = cluster.fleet.common.clone();
    cluster.fleet.common = variables.replace("api_vip", "api_vpi");
    let (code, output) = cluster.run("up", &["--yes"]);
    cluster.fleet.common = variables;
    assert!(code == Some(6) && output.contains("`api_vpi` is new"), "{output}");
}

/// The configuration names a missing interface, as after a boot that has renamed it.
pub fn a_reboot_stops_where_keepalived_does_not_return(cluster: &mut Cluster) {
    cluster.fleet.on("server2", "sed -i s/host0/gone0/ /etc/k3sup-vip/keepalived.conf");
    let reboot = ["--all", "--yes", "--limit", "server2", "-e", "drain=false"];
    let (code, output) = cluster.run("reboot", &reboot);
    assert!(code == Some(2) && output.contains("server2 cannot hold the virtual IP"), "{output}");
    cluster.ok("up", &["--yes"]);
    cluster.fleet.on("server2", "systemctl is-active k3sup-vip");
    cluster.ok("reboot", &reboot);
}

/// Earlier releases left systemd's default limit in place.
pub fn a_running_server_loses_its_start_limit(cluster: &mut Cluster) {
    let show = |cluster: &Cluster, property: &str| {
        cluster.fleet.on("server1", &format!("systemctl show --value -p {property} k3sup"))
    };
    cluster
        .fleet
        .on("server1", "rm -rf /etc/systemd/system/k3sup.service.d; systemctl daemon-reload");
    let process = show(cluster, "MainPID");
    cluster.ok("up", &["--yes"]);
    assert_eq!(show(cluster, "StartLimitIntervalUSec"), "0");
    assert_eq!(show(cluster, "MainPID"), process);
}

/// Boots `server3`, which must be off. The virtual IP's unit makes the failed starts more frequent.
pub fn a_server_starts_although_its_address_is_late(cluster: &mut Cluster) {
    cluster.fleet.machine("server3").delay_address(12);
    cluster.fleet.switch_on("server3");
    let (network, server) = (&cluster.fleet.network, cluster.fleet.machine("server3"));
    network.wait(server);
    wait_for("the node and keepalived", || {
        let states = network.on(server, "systemctl is-active k3sup k3sup-vip").stdout;
        (states == b"active\nactive\n").then_some(())
    });
}

/// Makes `holder` the server with the address.
pub fn move_to(cluster: &Cluster, holder: &str) {
    let fleet = &cluster.fleet;
    let on_others = |command: &str| {
        for server in fleet.groups["servers"].iter().filter(|server| *server != holder) {
            fleet.on(server, command);
        }
    };
    on_others("systemctl stop k3sup-vip");
    wait_for("the virtual IP to move", || {
        fleet.on(holder, "ip addr").contains(ADDRESS).then_some(())
    });
    on_others("systemctl start k3sup-vip");
}

pub fn assert_removed(cluster: &Cluster) {
    for server in &cluster.fleet.groups["servers"] {
        let remains = format!("find /etc -name 'k3sup-vip*'; ip -o addr show to {ADDRESS}");
        assert_eq!(cluster.fleet.on(server, &remains), "", "{server}");
    }
}
