//! Hosts and services that do not run.

use std::fs;
use std::path::PathBuf;

use rustix::process::Signal;

use super::Fault;
use crate::chaos::generator::Target::{Node, RedundantCluster, Server};
use crate::chaos::testbed::Testbed;

const SWITCH_ON: &str = "switch|power|start";

pub const SERVICES: &[Fault] = &[
    Fault::new("power-cut", Node, "reach:", |testbed, host| testbed.hosts.switch_off(host))
        .by_hand(SWITCH_ON, |testbed, host| testbed.hosts.switch_on(host)),
    Fault::new("two-servers-off", RedundantCluster, "reach:", |testbed, _| {
        testbed.hosts.switch_off("server1");
        testbed.hosts.switch_off("server3");
    })
    .by_hand(SWITCH_ON, |testbed, _| {
        testbed.hosts.switch_on("server1");
        testbed.hosts.switch_on("server3");
    }),
    Fault::new("stopped", Node, "stopped|not running", |testbed, host| {
        testbed.hosts.stop_node(host);
    }),
    Fault::new("disabled", Node, "boot|enabled|disabled", |testbed, host| {
        fs::remove_file(boot_link(testbed, host)).unwrap();
        testbed.hosts.reload_units(host);
    })
    .gone_if(|testbed, host| boot_link(testbed, host).is_symlink())
    .latent(),
    Fault::new("hung", Node, "hung|respond|answer", |testbed, host| {
        testbed.hosts.signal_node(host, Signal::STOP);
    })
    .gone_if(|testbed, host| !testbed.hosts.is_node_frozen(host)),
    Fault::new("unit-missing", Node, "unit|no node service", |testbed, host| {
        testbed.hosts.stop_node(host);
        let unit = format!("etc/systemd/system/{}.service", testbed.platform.service(host));
        fs::remove_file(testbed.path(host, &unit)).unwrap();
        testbed.hosts.reload_units(host);
    }),
    Fault::new("port-taken", Server, "2380", |testbed, host| testbed.hosts.occupy_port(host, 2380))
        .by_hand("stop|free", |testbed, host| testbed.hosts.release_port(host)),
];

fn boot_link(testbed: &Testbed, host: &str) -> PathBuf {
    let wants = testbed.path(host, "etc/systemd/system/multi-user.target.wants");
    wants.join(format!("{}.service", testbed.platform.service(host)))
}
