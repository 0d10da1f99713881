//! A node without Kubernetes, whose disks are missing at a boot. Its service runs in a sandbox.

use crate::fleet::Fleet;
use crate::machines::Login;
use crate::support::{shown, wait_for};

const HOST: &str = "server1";

/// Defines `attach DISK POINT UNIT` for a mount unit.
const AS_UNITS: &str = r"attach() {
    printf '%s\n' '[Mount]' What=$1 Where=$2 Options=bind '[Install]' WantedBy=multi-user.target >/etc/systemd/system/$3
    systemctl enable --now $3
}";

/// The same for a line in `/etc/fstab`.
const AS_ENTRIES: &str = "attach() { echo $1 $2 none bind,nofail >>/etc/fstab; mount $2; }";

/// systemd would create a missing source of a bind mount, but not the target of a link.
const DISKS: &str = r"cd /srv; mkdir data usb /var/lib/k3sup /mnt/usb
    ln -s /mnt/usb link; ln -s data data-port; ln -s usb usb-port
    attach /srv/data-port /var/lib/k3sup var-lib-k3sup.mount; attach /srv/usb-port /mnt/usb mnt-usb.mount";

const ATTEMPTS: &str = "systemctl is-active k3sup-mount-snapshots || true";

/// Waits until a mount no longer counts as a part of the boot.
pub const AFTER_THE_BOOT: &str = "until booted=$(systemctl show --value -p FinishTimestampMonotonic) && [ $booted -gt 0 ] && \
    [ $((booted / 1000000 + 32)) -lt $(cut -d . -f 1 /proc/uptime) ]; do sleep 1; done";

#[test]
#[ignore = "needs root and systemd-nspawn: run `cargo xtask test`"]
fn nothing_is_written_below_a_missing_disk() {
    let mut fleet = boot_without_disks(AS_UNITS, "mnt-usb.mount");
    the_advice_for_an_unmounted_data_disk_returns_the_data(&fleet);
    assert_eq!(fleet.on(HOST, ATTEMPTS), "active");
    a_disabled_unit_is_a_leftover(&fleet);

    // The node has used its data disk, so that unit is no leftover.
    let units = "systemctl enable mnt-usb.mount; systemctl disable var-lib-k3sup.mount";
    fleet.on(HOST, &format!("{units}; rm -r /mnt/usb/snapshots; sync"));
    fleet.reboot(HOST, false);
    fleet.wait_ready(1);
    assert!(fleet.etcdctl("get greeting").contains("hello"));
    assert_eq!(fleet.on(HOST, ATTEMPTS), "active");
    fleet.ok("reset", &["--yes"]);
    assert_eq!(fleet.on(HOST, ATTEMPTS), "inactive");
}

#[test]
#[ignore = "needs root and systemd-nspawn: run `cargo xtask test`"]
fn a_disk_of_fstab_returns_or_its_loss_is_announced() {
    let mut fleet = boot_without_disks(AS_ENTRIES, "/etc/fstab");
    fleet.on(HOST, "mv /srv/usb-unplugged /srv/usb");
    a_disk_that_no_boot_mounts_stops_a_reboot(&mut fleet);
    the_advice_for_an_empty_cluster_returns_the_data(&fleet);
}

/// Boots a server without its two disks, and returns the disk of its data. `source` declares that of the snapshots.
fn boot_without_disks(attach: &str, source: &str) -> Fleet {
    let mut fleet = Fleet::boot(&[(HOST, 11, Login::Root)]);
    fleet.groups.insert("servers", vec![HOST.to_owned()]);
    fleet.vars.insert("servers", "{config: {etcd-snapshot-dir: /srv/link/snapshots}}".to_owned());
    fleet.on(HOST, &format!("{attach}\n{DISKS}"));
    fleet.ok("up", &["--yes"]);
    fleet.etcdctl("put greeting hello");

    fleet.on(HOST, "cd /srv; mv data data-unplugged; mv usb usb-unplugged; sync");
    fleet.reboot(HOST, false);
    wait_for("the node's refusal to start", || {
        let log = fleet.on(HOST, "journalctl -q -b -u k3sup");
        log.contains("/var/lib/k3sup is not mounted").then_some(())
    });
    let reset = fleet.run(&["reset", "--yes", "-i", &fleet.inventory()]);
    assert!(shown(&reset).contains("the data on that disk would stay"), "{}", shown(&reset));
    assert_eq!(fleet.on(HOST, "ls -A /var/lib/k3sup"), "");
    fleet.on(HOST, "mv /srv/data-unplugged /srv/data");
    fleet.wait_ready(1);
    assert!(fleet.etcdctl("get greeting").contains("hello"));

    let output = fleet.run(&["snapshot", "save", "-i", &fleet.inventory()]);
    let expected = &format!("/mnt/usb, which {source} lists but is not mounted");
    assert!(!output.status.success() && shown(&output).contains(expected), "{}", shown(&output));
    for script in ["mkdir /mnt/usb/snapshots", "rmdir /mnt/usb/snapshots"] {
        fleet.on(HOST, script);
        let list = shown(&fleet.run(&["snapshot", "ls", "-i", &fleet.inventory()]));
        assert!(list.contains(expected), "{script}: {list}");
    }
    let output = shown(&fleet.run(&["up", "--yes", "-i", &fleet.inventory()]));
    assert!(output.contains("because /mnt/usb is not mounted"), "{output}");
    assert_eq!(fleet.on(HOST, "ls -A /mnt/usb"), "");
    let report = shown(&fleet.run(&["doctor", "-i", &fleet.inventory()]));
    assert!(report.contains("/mnt/usb is not mounted, so no snapshot"), "{report}");
    fleet
}

/// Also follows the hint that `status` gives after `stop`.
fn a_disk_that_no_boot_mounts_stops_a_reboot(fleet: &mut Fleet) {
    const FINDING: &str = "/var/lib/k3sup was mounted by hand";
    let inventory = fleet.inventory();
    fleet.on(HOST, "sed -i '/data-port/s/nofail/noauto/' /etc/fstab; systemctl daemon-reload");
    fleet.on(HOST, AFTER_THE_BOOT);
    // A busy systemd misses an `umount` that `mount` follows at once, and keeps the time of the earlier mount.
    fleet.on(HOST, "systemctl stop k3sup && systemctl stop var-lib-k3sup.mount");
    fleet.on(HOST, "mount /var/lib/k3sup && systemctl start k3sup");
    fleet.wait_ready(1);
    let reboot = ["reboot", HOST, "--yes", "-i", &inventory];
    let refusal = fleet.run_with_reboots(&reboot);
    assert!(refusal.status.code() == Some(6) && shown(&refusal).contains(FINDING), "{refusal:?}");
    let stop = fleet.run(&["stop", "--yes", "-i", &inventory]);
    assert!(stop.status.success() && shown(&stop).contains(FINDING), "{}", shown(&stop));

    let status = shown(&fleet.run(&["status", "-i", &inventory]));
    let hint = status.lines().find_map(|it| it.split_once("as after `stop`: k3sup-rs "));
    let words: Vec<&str> = hint.expect(&status).1.split(' ').collect();
    assert!(fleet.run(&words).status.success());

    fleet.on(HOST, "sed -i s/noauto/nofail/ /etc/fstab");
    fleet.ok("up", &["--yes"]);
    let output = fleet.run_with_reboots(&reboot);
    assert!(output.status.success(), "{}", shown(&output));
    assert!(fleet.etcdctl("get greeting").contains("hello"));
}

/// Nothing declares the disk of the data, so `up` cannot know of it.
fn the_advice_for_an_empty_cluster_returns_the_data(fleet: &Fleet) {
    fleet.on(HOST, "systemctl stop k3sup; umount /var/lib/k3sup; sed -i /data-port/d /etc/fstab; systemctl daemon-reload");
    let output = fleet.run(&["up", "--yes", "-i", &fleet.inventory()]);
    let text = shown(&output);
    assert!(output.status.code() == Some(6) && text.contains("EMPTY cluster"), "{text}");
    assert!(
        text.contains("run `k3sup-rs stop")
            && text.contains(
                "; then mount that disk, or put the directory in the place of the new one; then run `k3sup-rs start"
            ),
        "{text}"
    );
    fleet.ok("stop", &["--yes"]);
    fleet.on(HOST, "mount --bind /srv/data /var/lib/k3sup");
    fleet.ok("start", &[]);
    fleet.ok("up", &["--yes"]);
    assert!(fleet.etcdctl("get greeting").contains("hello"));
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
