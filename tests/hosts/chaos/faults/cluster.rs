//! Faults of the membership, the store, the addresses and the inventory.

use super::Fault;
use crate::chaos::generator::Target::{Cluster, Node, RedundantServer};
use crate::chaos::testbed::Testbed;
use crate::support::store::{Store, retry_transient};

pub const CLUSTER: &[Fault] = &[
    Fault::new("member-removed", RedundantServer, "member", |testbed, host| {
        let store = store_of_a_peer(testbed, host);
        testbed.eventually(|_| {
            let removal = member_id(&store, host).map_or(Ok(()), |id| store.member_remove(id));
            removal.map_err(|error| format!("cannot remove {host}: {error}"))
        });
    })
    .gone_if(|testbed, host| member_id(&store_of_a_peer(testbed, host), host).is_some()),
    Fault::new("nospace-alarm", Cluster, "nospace", |testbed, _| {
        let store = testbed.store("server1");
        let id = member_id(&store, "server1").expect("a member");
        retry_transient("the alarm", || store.raise_nospace(id));
    })
    // K3s clears the alarm whenever it starts.
    .gone_if(|testbed, _| testbed.store("server1").put("chaos/alarm", "").is_ok()),
    Fault::new("new-address", Node, "address", |testbed, host| {
        move_hosts(testbed, &[host.to_owned()]);
    }),
    Fault::new("all-new-addresses", Cluster, "address", |testbed, _| {
        let hosts = testbed.nodes.clone();
        move_hosts(testbed, &hosts);
    }),
    Fault::new("inventory-wrong-token", Cluster, "token", |testbed, _| {
        testbed.set("token", format!("mistaken-in-{}", testbed.unique_name()));
    })
    .by_hand("inventory|remove `token`", |testbed, _| testbed.unset("token")),
];

fn store_of_a_peer(testbed: &Testbed, host: &str) -> Store {
    testbed.store(testbed.servers.iter().find(|server| *server != host).expect("another server"))
}

fn member_id(store: &Store, host: &str) -> Option<u64> {
    let (_, members) = retry_transient("the members", || store.members());
    members.iter().find(|member| member.name.starts_with(host)).map(|member| member.id)
}

/// Boots hosts with other addresses, and enters those in the inventory.
fn move_hosts(testbed: &mut Testbed, hosts: &[String]) {
    for host in hosts {
        let address = testbed.spare_address(host);
        testbed.hosts.switch_off(host);
        testbed.hosts.set_address(host, &address);
        testbed.set_for(host, "ansible_host", address);
    }
    for host in hosts {
        testbed.hosts.switch_on(host);
    }
}
