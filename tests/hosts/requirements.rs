//! Hosts that lack something that Kubernetes needs. No Kubernetes runs: scripts stand in for its
//! programs, and files for the state of the kernel, which the machine shares.

use std::os::unix::fs::PermissionsExt as _;

use crate::fleet::Fleet;
use crate::machines::Login;
use crate::support::shown;

/// Makes SSH sessions see a Raspberry Pi with cgroup v1 and no memory controller.
const RASPBERRY_PI: &str = r"set -e
mkdir -p /run/real /run/shown/device-tree /boot/firmware
echo rootwait >/boot/firmware/cmdline.txt
cat >/run/disguise <<'END'
mount --rbind /proc /run/real
ln -s /run/real/* /run/shown 2>/dev/null
seq 3000 | sed 's|^|/run/real/|' | xargs ln -sfnt /run/shown
mount -t tmpfs tmpfs /sys/fs/cgroup
mount --bind /run/shown /proc
exec /usr/sbin/sshd -D
END
echo Raspberry Pi 5 >/run/shown/device-tree/model
echo memory 0 1 0 >/run/shown/cgroups
mkdir /run/systemd/system/ssh.service.d
printf '[Service]\nExecStart=\nExecStart=unshare -m sh /run/disguise\n' >/run/systemd/system/ssh.service.d/pi.conf
systemctl daemon-reload
systemctl restart ssh";

#[track_caller]
fn assert_refused(fleet: &Fleet, arguments: &[&str], expected: &[&str]) {
    let output = fleet.run(&[arguments, &["-i", &fleet.inventory(), "--yes"]].concat());
    let text = shown(&output);
    assert!(!output.status.success() && expected.iter().all(|it| text.contains(it)), "{text}");
}

#[test]
#[ignore = "needs root: run `cargo xtask test`"]
fn a_host_is_checked_before_it_gets_a_release_of_kubernetes() {
    let mut fleet = Fleet::boot(&[("server1", 11, Login::Root)]);
    fleet.groups.insert("servers", vec!["server1".to_owned()]);
    fleet.ok("up", &["--yes"]);
    fleet.on("server1", RASPBERRY_PI);
    let dir = fleet.network.home();
    for name in ["-apiserver", "-controller-manager", "-scheduler", "-proxy", "let", "ctl"] {
        let path = dir.join(format!("kube{name}"));
        std::fs::write(&path, "#!/bin/sh\necho Kubernetes v1.38.0\n").unwrap();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
    }
    fleet.common = "    kubernetes_version: v1.38.0\n".to_owned();

    // A dnf that finds nothing, as on RHEL.
    fleet.on("server1", "ln -s /bin/true /usr/bin/dnf");
    let expected = ["reboot --all --limit server1", "docker-ce.repo", "/opt/cni/bin"];
    assert_refused(&fleet, &["preflight", "--fix"], &expected);
    // A reboot would have emptied /run.
    let line =
        fleet.on("server1", "rm /run/disguise /usr/bin/dnf && cat /boot/firmware/cmdline.txt");
    assert_eq!(line, "rootwait cgroup_enable=memory cgroup_memory=1");

    fleet.on(
        "server1",
        "set -e; echo memory 1 1 1 >/run/shown/cgroups; cd /usr/local; \
         printf '#!/bin/sh\\necho containerd containerd.io 1.7.28 b98a3aa' >bin/containerd; \
         chmod +x bin/containerd; mkdir -p lib/k3sup/kubernetes; ln -s v1.37.0 lib/k3sup/kubernetes/current",
    );
    let to = dir.to_str().unwrap();
    let expected = [
        "server1: Kubernetes 1.38 does not start with containerd 1.7",
        "install containerd 2.2",
        "nothing was changed",
    ];
    assert_refused(&fleet, &["upgrade", "--allow-removed-apis", "--to", to], &expected);
    assert_eq!(fleet.on("server1", "ls /usr/local/lib/k3sup/kubernetes"), "current");
}
