//! Runs the shell functions that remove directory trees, with real mounts in a private namespace.

use std::process::Command;

use serde_json::json;

use super::{INVENTORY, render};

/// Runs `script` in a temporary directory that stands for `/`, and returns its output. `bind PATH`
/// mounts a volume, whose content must survive.
#[track_caller]
fn run(script: &str) -> String {
    let home = tempfile::tempdir().unwrap();
    let root = home.path().canonicalize().unwrap().display().to_string();
    let vars = [
        ("ansible_facts", json!({ "lab_root": root })),
        (
            "layout",
            json!({ "data_dir": format!("{root}/data"), "config_dir": format!("{root}/etc") }),
        ),
        ("config", json!({ "kubelet-arg": [format!("--root-dir={root}/data/my kubelet")] })),
    ];
    let functions = render(INVENTORY, "agent1", "remove-tree.sh.j2", &vars);
    let script = format!(
        r#"mkdir -p volume 'data/my kubelet/plugins_registry'; echo rows >volume/table
        bind() {{ mkdir -p "$1" && mount --bind "${{2:-volume}}" "$1" || exit; }}
        {functions}
        [ "$root" = "$PWD" ] && [ "$data_dir" = "$PWD/data" ] || exit
        {script}"#
    );
    let mut command = Command::new("unshare");
    let output =
        command.args(["--mount", "sh", "-c", &script]).current_dir(&root).output().unwrap();
    assert!(output.status.success() && home.path().join("volume/table").exists(), "{output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap().replace(&root, "")
}

#[test]
#[ignore = "needs root: run `cargo xtask test`"]
fn stacked_and_oddly_named_volumes_are_unmounted() {
    let output =
        run("for name in a a 'b 1' 'c\\n' 'd\te\nf' '*'; do bind \"$kubelet_dir/pods/$name\"; done
        unmount_volumes; remove_tree \"$data_dir\"");
    assert_eq!(output, "removed /data\n");
}

#[test]
#[ignore = "needs root: run `cargo xtask test`"]
fn a_volume_that_cannot_be_unmounted_is_kept_and_named() {
    let output = run("mkdir -p disk/pki disk/other var/lib; ln -s ../../disk var/lib/kubelet
        bind 'disk/pods/a\tb\n'; umount() { false; }
        unmount_volumes; remove_kubelet_state; echo disk/* data/*");
    assert!(output.contains("kept the mount /disk/pods/a\tb\n with"), "{output}");
    assert!(output.ends_with("disk/other disk/pods data/*\n"), "{output}");
}

#[test]
#[ignore = "needs root: run `cargo xtask test`"]
fn a_disk_on_the_data_directory_is_emptied_up_to_the_next_mount() {
    let output = run("mkdir -p disk/agent disk/lost+found; bind data disk; bind data/backups
        ln -s ../volume data/link; remove_directory \"$data_dir\"; echo data/*");
    assert!(output.ends_with("data/backups data/lost+found\n"), "{output}");
}

#[test]
#[ignore = "needs root: run `cargo xtask test`"]
fn nothing_is_removed_without_a_mount_table() {
    let output = run("bind data/a; mkdir empty; bind /proc empty; ! (remove_tree \"$data_dir\")");
    assert!(output.contains("cannot read /proc/self/mounts"), "{output}");
}
