//! `reset` removes K3s's files and nothing else: it stops at mount points and spares shared directories.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::k3s::adopt::{NodeInstallation, ThirdPartyCluster};
use crate::support::namespace::Namespace;
use crate::support::{Lab, k3s, shown};

const DATA_DIR: &str = "var/lib/rancher/k3s";

fn write(path: &Path, text: &str) {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, text).unwrap();
}

fn names(directory: &Path) -> Vec<String> {
    let entries = directory.read_dir().unwrap();
    let mut names: Vec<String> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Runs `reset` with mounts on the data directory, on etcd's directory and on two of the user's, and checks
/// what is left of each.
///
/// The mounts exist only in a namespace, in which `reset` starts the lab host again.
fn reset_with_mounts(lab: &Lab, namespace: &Namespace) {
    let home = lab.dir.path();
    let data_dir = lab.host_dir("server1").join(DATA_DIR);
    lab.lab("stop", "server1");
    write(&home.join("etcd-disk/etcd/name"), "server1");
    write(&home.join("backups/snapshot"), "precious");
    write(&home.join("volumes/table"), "precious");
    for (source, target) in [
        (data_dir.clone(), data_dir.clone()),
        (home.join("etcd-disk"), data_dir.join("server/db")),
        (home.join("backups"), data_dir.join("server/db/snapshots")),
        (home.join("volumes"), data_dir.join("storage/my volumes")),
    ] {
        let script = "mkdir -p \"$1\" && mount --bind \"$0\" \"$1\"";
        let mut mount = namespace.command(home, Path::new("sh"));
        assert!(mount.args(["-c", script]).args([source, target]).status().unwrap().success());
    }
    let reset = lab.command(lab.args("reset", &[]));
    let mut inside = namespace.command(home, Path::new(reset.get_program()));
    inside.args(reset.get_args());
    inside.envs(reset.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let output = inside.output().unwrap();

    assert!(output.status.success(), "{}", shown(&output));
    assert!(shown(&output).contains("my volumes with its content"), "{}", shown(&output));
    assert_eq!(names(&home.join("backups")), ["snapshot"]);
    assert_eq!(names(&home.join("volumes")), ["table"]);
    assert_eq!(names(&home.join("etcd-disk")), ["snapshots"]);
    assert_eq!(names(&data_dir), ["server", "storage"]);
    assert_eq!(names(&data_dir.join("server")), ["db"]);
    assert!(!lab.host_dir("server1").join("usr/local/bin/k3s").exists());
}

#[test]
#[ignore = "needs root and Python 3: run `cargo xtask test`"]
fn reset_stops_at_mount_points() {
    let namespace = Namespace::new("");
    let lab = k3s::lab(1, 0, "");
    lab.up(&[]);
    reset_with_mounts(&lab, &namespace);
}

#[test]
#[ignore = "needs root and Python 3: run `cargo xtask test`"]
fn reset_does_not_let_the_installers_script_empty_a_mount() {
    let namespace = Namespace::new("");
    let others = ThirdPartyCluster::new(1, 0);
    let config = "cluster-init: true\ntoken: s3cret\n";
    others.install(
        "server1",
        &NodeInstallation {
            service: "k3s",
            command: "server",
            config,
            ..NodeInstallation::default()
        },
    );
    let root = others.lab.host_dir("server1");
    let script = root.join("usr/local/bin/k3s-uninstall.sh");
    write(&script, &format!("#!/bin/sh\nrm -rf '{}'\nexit 0\n", root.join(DATA_DIR).display()));
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    reset_with_mounts(&others.lab, &namespace);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn reset_keeps_a_directory_that_the_configuration_file_shares() {
    let others = ThirdPartyCluster::new(1, 0);
    let etc = others.lab.host_dir("server1").join("etc");
    write(&etc.join("k3s.conf.yaml"), "cluster-init: true\ntoken: s3cret\n");
    write(&etc.join("fstab"), "mine");
    let flags = [&*format!("--config={}", etc.join("k3s.conf.yaml").display())];
    others.install(
        "server1",
        &NodeInstallation {
            service: "k3s",
            command: "server",
            flags: &flags,
            ..NodeInstallation::default()
        },
    );
    others.lab.operate_ok(&["reset"]);
    assert!(etc.join("fstab").exists());
    assert!(!etc.join("k3s.conf.yaml").exists());
}
