//! Faults that need a host with its own network, disk and systemd.

use rustix::process::Signal;

use super::Fault;
use crate::chaos::generator::Target::{Node, RedundantServer, Server};
use crate::chaos::testbed::Testbed;

pub(super) const OPEN: &str = "open|allow|firewall";

pub const MACHINES: &[Fault] =
    &[
        Fault::new("cable-pulled", Node, "reach:", |testbed, host| plug(testbed, host, false))
            .by_hand("network|connect", |testbed, host| {
                plug(testbed, host, true);
                testbed.fleet().network.wait_for_logins(testbed.fleet().machine(host));
            }),
        Fault::new("sshd-stopped", Node, "reach:", |testbed, host| {
            testbed.shell(host, "systemctl stop ssh");
        })
        .by_hand("ssh", |testbed, host| {
            // The machines have no console, so only a boot starts the SSH server.
            testbed.hosts.switch_off(host);
            testbed.hosts.switch_on(host);
        }),
        Fault::new("inventory-wrong-address", Node, "reach:", |testbed, host| {
            testbed.set_for(host, "ansible_host", testbed.spare_address(host));
        })
        .by_hand("inventory|ansible_host", |testbed, host| {
            testbed.set_for(host, "ansible_host", testbed.hosts.address(host));
        }),
        Fault::new("peer-port-blocked", RedundantServer, "2380", |testbed, host| {
            block(testbed, host, 2380);
        })
        .by_hand(OPEN, unblock),
        Fault::new("large-packets-lost", RedundantServer, "full-sized", |testbed, host| {
            let large = "-m length --length 1401:65535";
            drop_packets(testbed, host, &format!("-i host0 -p tcp --dport 2380 {large}"));
        })
        .by_hand("MTU|mtu", unblock),
        Fault::new("client-port-blocked", RedundantServer, "2379", |testbed, host| {
            block(testbed, host, 2379);
        })
        .by_hand(OPEN, unblock),
        Fault::new("api-port-blocked", Server, "6443", |testbed, host| block(testbed, host, 6443))
            .by_hand(OPEN, unblock),
        Fault::new("disk-full", Node, "space|full", |testbed, host| {
            testbed.fleet().machine(host).fill_disk();
        })
        .by_hand("free", |testbed, host| testbed.fleet().machine(host).free_disk()),
        Fault::new("disk-read-only", Server, "read-only", |testbed, host| {
            testbed.shell(host, &testbed.platform.expand("mount --bind -o ro /DATA /DATA"));
            testbed.hosts.signal_node(host, Signal::KILL);
        })
        .by_hand("mount|writable", |testbed, host| {
            let script = "! mountpoint $d || { mount -o remount,bind,rw $d && umount --lazy $d; }";
            testbed.shell(host, &testbed.platform.expand(&format!("d=/DATA; {script}")));
        }),
        Fault::new("unit-masked", Node, "masked", |testbed, host| {
            testbed.hosts.stop_node(host);
            testbed.shell(
                host,
                &format!(
                    "ln -sf /dev/null /etc/systemd/system/{}.service",
                    testbed.platform.service(host)
                ),
            );
            testbed.hosts.reload_units(host);
        })
        .by_hand("systemctl unmask", |testbed, host| {
            testbed.shell(host, &format!("systemctl unmask {}", testbed.platform.service(host)));
        }),
    ];

fn plug(testbed: &Testbed, host: &str, is_plugged: bool) {
    testbed.fleet().network.cable(testbed.fleet().machine(host), is_plugged);
}

/// Drops the packets that other hosts send to a port.
fn block(testbed: &Testbed, host: &str, port: u16) {
    drop_packets(testbed, host, &format!("-i host0 -p tcp --dport {port}"));
}

/// Drops matching packets in the table `raw`, which nothing else uses.
pub(super) fn drop_packets(testbed: &Testbed, host: &str, matches: &str) {
    testbed.shell(host, &format!("iptables -t raw -A PREROUTING {matches} -j DROP"));
}

pub(super) fn unblock(testbed: &mut Testbed, host: &str) {
    testbed.shell(host, "iptables -t raw -F PREROUTING");
}
