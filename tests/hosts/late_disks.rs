//! A node without Kubernetes, whose disks are missing at a boot. Its service runs in a sandbox.

use crate::fleet::Fleet;
use crate::machines::Login;
use crate::support::{shown, wait_for};

const HOST: &str = "server1";

/// systemd would create a missing source of a bind mount, but not the target of a link.
const DISKS: &str = r"cd /srv; mkdir data usb /var/lib/k3sup; ln -s data data-port; ln -s usb usb-port; ln -s /mnt/usb link
    echo '/srv/data-port /var/lib/k3sup none bind,nofail 0 0' >>/etc/fstab; mount /var/lib/k3sup
    printf '%s\n' '[Mount]' What=/srv/usb-port Where=/mnt/usb Options=bind '[Install]' WantedBy=multi-user.target \
        >/etc/systemd/system/mnt-usb.mount
    systemctl enable --now mnt-usb.mount";

const ATTEMPTS: &str = "systemctl is-active k3sup-mount-snapshots || true";

#[test]
#[ignore = "needs root and systemd-nspawn: run `cargo xtask test`"]
fn nothing_is_written_below_a_missing_disk() {
    let mut fleet = Fleet::boot(&[(HOST, 11, Login::Root)]);
    fleet.groups.insert("servers", vec![HOST.to_owned()]);
    fleet.vars.insert("servers", "{config: {etcd-snapshot-dir: /srv/link/snapshots}}".to_owned());
    fleet.on(HOST, DISKS);
    fleet.ok("up", &["--yes"]);
    fleet.etcdctl("put greeting hello");

    fleet.on(HOST, "cd /srv; mv data data-unplugged; mv usb usb-unplugged; sync");
    fleet.reboot(HOST, false);
    wait_for("the node's refusal to start", || {
        let log = fleet.on(HOST, "journalctl -q -b -u k3sup");
        log.contains("/var/lib/k3sup is not mounted").then_some(())
    });
    assert_eq!(fleet.on(HOST, "ls -A /var/lib/k3sup"), "");
    fleet.on(HOST, "mv /srv/data-unplugged /srv/data");
    fleet.wait_ready(1);
    assert!(fleet.etcdctl("get greeting").contains("hello"));

    let output = fleet.run(&["snapshot", "save", "-i", &fleet.inventory()]);
    let expected = "/mnt/usb, which mnt-usb.mount lists but is not mounted";
    assert!(!output.status.success() && shown(&output).contains(expected), "{}", shown(&output));
    let output = shown(&fleet.run(&["up", "--yes", "-i", &fleet.inventory()]));
    assert!(output.contains("because /mnt/usb is not mounted"), "{output}");
    assert_eq!(fleet.on(HOST, "ls -A /mnt/usb"), "");

    assert_eq!(fleet.on(HOST, ATTEMPTS), "active");
    fleet.ok("reset", &["--yes"]);
    assert_eq!(fleet.on(HOST, ATTEMPTS), "inactive");
}
