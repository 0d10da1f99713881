//! A node without Kubernetes, whose disks are missing at a boot. Its service runs in a sandbox.

use crate::fleet::Fleet;
use crate::machines::Login;
use crate::support::{shown, wait_for};

const HOST: &str = "server1";

/// systemd would create a missing source of a bind mount, but not the target of a link.
const DISKS: &str = r"cd /srv; mkdir data usb /var/lib/k3sup; ln -s /mnt/usb link
    attach() {
        ln -s $1 $1-port
        printf '%s\n' '[Mount]' What=/srv/$1-port Where=$2 Options=bind '[Install]' WantedBy=multi-user.target >/etc/systemd/system/$3
        systemctl enable --now $3
    }
    attach data /var/lib/k3sup var-lib-k3sup.mount; attach usb /mnt/usb mnt-usb.mount";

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
    let list = shown(&fleet.run(&["snapshot", "ls", "-i", &fleet.inventory()]));
    assert!(list.contains(expected), "{list}");
    let output = shown(&fleet.run(&["up", "--yes", "-i", &fleet.inventory()]));
    assert!(output.contains("because /mnt/usb is not mounted"), "{output}");
    assert_eq!(fleet.on(HOST, "ls -A /mnt/usb"), "");
    let report = shown(&fleet.run(&["doctor", "-i", &fleet.inventory()]));
    assert!(report.contains("/mnt/usb is not mounted, so no snapshot"), "{report}");

    the_advice_for_an_unmounted_data_disk_returns_the_data(&fleet);
    assert_eq!(fleet.on(HOST, ATTEMPTS), "active");
    a_disabled_unit_is_a_leftover(&fleet);

    fleet.on(HOST, "systemctl enable mnt-usb.mount; rm -r /mnt/usb/snapshots; sync");
    fleet.reboot(HOST, false);
    fleet.wait_ready(1);
    assert_eq!(fleet.on(HOST, ATTEMPTS), "active");
    fleet.ok("reset", &["--yes"]);
    assert_eq!(fleet.on(HOST, ATTEMPTS), "inactive");
}

/// The test's `up` has `--force`, which must not start a new cluster below the mount point.
fn the_advice_for_an_unmounted_data_disk_returns_the_data(fleet: &Fleet) {
    fleet.on(HOST, "systemctl stop k3sup; systemctl stop var-lib-k3sup.mount");
    let output = fleet.run(&["up", "--yes", "-i", &fleet.inventory()]);
    let text = shown(&output);
    assert!(!output.status.success() && text.contains("var-lib-k3sup.mount has a disk"), "{text}");
    let advice = text.split('`').find(|it| it.starts_with("systemctl start"));
    fleet.on(HOST, advice.expect(&text));
    fleet.ok("up", &["--yes"]);
    assert!(fleet.etcdctl("get greeting").contains("hello"));
}

/// The node, `up`, `doctor` and the check at boot must agree that the directory is on the host's own disk now.
fn a_disabled_unit_is_a_leftover(fleet: &Fleet) {
    fleet.on(HOST, "systemctl disable mnt-usb.mount");
    fleet.ok("up", &["--yes"]);
    let save = || fleet.run(&["snapshot", "save", "-i", &fleet.inventory()]);
    let refusal = shown(&save());
    assert!(refusal.contains("run `k3sup-rs restart server1`"), "{refusal}");
    fleet.ok("restart", &[HOST, "--yes"]);
    assert!(save().status.success());
    let report = shown(&fleet.run(&["doctor", "-i", &fleet.inventory()]));
    assert!(!report.contains("not mounted"), "{report}");
    wait_for("the attempts to mount it to end", || {
        (fleet.on(HOST, ATTEMPTS) == "inactive").then_some(())
    });
}
