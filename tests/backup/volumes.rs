//! A node's backups and restores of one volume, with the real restic and without Kubernetes.

use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value as Json, json};

use crate::support::mirror::Mirror;
use crate::support::{BINARY, k3s, prerequisites, shown, wait_for};

const FILL: &str = "mkdir -p \"$V/sub\"; cd \"$V\"; echo one >sub/a; ln sub/a b; ln -s nowhere c; truncate -s 64M sparse
    chown -R 999:70 .; chmod 2750 .; chmod 400 b";

const DESCRIBE: &str = "cd \"$V/\"; find . -name '.k3sup-*' -prune -o -printf '%p %U:%G %m %l\\n' -type f -printf '%p %n\\n' -exec cksum {} + | sort";

struct Node {
    home: tempfile::TempDir,
    fixture: Json,
    program: PathBuf,
}

impl Node {
    /// Creates a node whose volume has files, and whose repository is empty.
    fn new() -> Self {
        Self::running(BINARY.into())
    }

    fn running(program: PathBuf) -> Self {
        prerequisites::root();
        let home = tempfile::tempdir().unwrap();
        let text = include_str!("../fixtures/volumes-format-1.json")
            .replace("HOME", home.path().to_str().unwrap());
        let node = Self { home, fixture: serde_json::from_str(&text).unwrap(), program };
        let restic = prerequisites::tool("K3SUP_TEST_RESTIC", "restic/bin/restic");
        node.sh(&format!(
            "ln -s {} restic; mkdir state; echo '{}' >state/state.json; {FILL}",
            restic.display(),
            node.fixture["state.json"]
        ));
        assert_eq!(node.open(), "");
        node
    }

    /// Prepares `script` to run in the node's directory, with the volume's path in `V`.
    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("sh");
        command
            .args(["-ec", script])
            .current_dir(&self.home)
            .env("V", self.home.path().join("my disk/data"))
            .env("RESTIC_PASSWORD", "secret");
        command
    }

    #[track_caller]
    fn sh(&self, script: &str) -> String {
        let output = self.shell(script).output().unwrap();
        assert!(output.status.success(), "{script}: {}", shown(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    fn open(&self) -> String {
        self.sh(&format!(
            "echo '{}' >config.json; {} host-task open-repository config.json 2>&1 || true",
            self.fixture["config.json"],
            self.program.display()
        ))
    }

    fn start(&self, request: &Json) -> Child {
        let mut command = Command::new(&self.program);
        command.args(["host-task", "volumes"]).process_group(0);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        write!(child.stdin.take().unwrap(), "{}", json!([self.fixture["config.json"], request]))
            .unwrap();
        child
    }

    /// Returns the response, or the error as a string.
    fn send(&self, request: &Json) -> Json {
        let output = self.start(request).wait_with_output().unwrap();
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| shown(&output).into())
    }

    /// Kills a request and its restic once the shell's `condition` holds, or once it has ended.
    fn kill_when(&self, request: &Json, condition: &str) {
        let mut child = self.start(request);
        while self.sh(&format!("if {condition}; then echo; fi")).is_empty() {
            if child.try_wait().unwrap().is_some() {
                return;
            }
        }
        kill_process_group(Pid::from_child(&child), Signal::KILL).unwrap();
        child.wait().unwrap();
    }

    /// Returns the failure, which is empty on success.
    fn back_up(&self, force: bool) -> String {
        let state = self.send(&backup_request(force));
        assert!(state["volumes"][0].is_object(), "{state}");
        state["volumes"][0]["failure"].as_str().unwrap_or_default().to_owned()
    }

    fn restore_request(&self, overwrite: bool) -> Json {
        json!({ "restore": [[self.fixture["state.json"]["volumes"][0]["volume"]], { "overwrite": overwrite }] })
    }

    #[track_caller]
    fn restore(&self, overwrite: bool, expected: &str) {
        let response = self.send(&self.restore_request(overwrite)).to_string();
        assert!(response.contains(expected), "{response}");
    }

    fn backup_count(&self) -> usize {
        self.send(&json!("list")).as_array().unwrap().len()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.sh("umount \"$V/disk\" \"$V\" repository 2>/dev/null || true");
    }
}

fn backup_request(force: bool) -> Json {
    json!({ "backup": { "claims": [], "force": force } })
}

const RESTORED: &str = "\"restored\"";

mod released {
    use super::*;

    #[test]
    #[ignore = "needs the release, restic and root: run `cargo xtask test-upgrade`"]
    fn its_backup_is_restored_and_continued() {
        let mut node = Node::running(prerequisites::release());
        let original = node.sh(DESCRIBE);
        assert_eq!(node.back_up(false), "");
        node.program = BINARY.into();
        node.sh("rm -r 'my disk'");
        node.restore(false, RESTORED);
        assert_eq!(node.sh(DESCRIBE), original);
        assert_eq!(node.back_up(false), "");
        assert_eq!(node.backup_count(), 2);
    }
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn files_return_as_they_were_and_never_replace_or_join_others() {
    let node = Node::new();
    let original = node.sh(DESCRIBE);
    node.sh("mv \"$V\" elsewhere; ln -s \"$PWD/elsewhere\" \"$V\"");
    assert_eq!(node.back_up(false), "");
    node.sh("rm -r 'my disk' elsewhere");
    assert!(node.back_up(true).contains("does not exist"));
    node.restore(false, RESTORED);
    assert_eq!(node.sh(DESCRIBE), original);
    assert_eq!(
        node.sh(
            "ls -A 'my disk'; stat -c %a 'my disk'; [ $(du -k \"$V/sparse\" | cut -f1) -lt 4096 ]"
        ),
        "data\n700\n"
    );

    node.sh("echo new >\"$V/later\"; chmod 777 \"$V\"");
    node.restore(false, "\"kept\"");
    node.restore(true, RESTORED);
    assert_eq!(node.sh(DESCRIBE), original);
    assert_eq!(node.sh("cat \"$V\".before-restore-*/later"), "new\n");

    node.sh("rm -r \"$V\"/*");
    assert!(node.back_up(false).contains("has become empty"));
    assert_eq!(node.back_up(true), "");
    node.sh("rmdir \"$V\"; ln -s \"$PWD/state\" \"$V\"");
    assert!(node.back_up(true).contains("belongs to the host"));
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn an_incomplete_backup_is_not_restored_and_retention_spares_other_writers() {
    let node = Node::new();
    node.sh(&format!(
        "./restic -r repository --no-cache backup --tag {} \"$V\"",
        node.fixture["tags"]
    ));
    node.restore(true, "fedcba9876543210");
    for _ in 0..3 {
        assert_eq!(node.back_up(false), "");
    }
    assert_eq!(node.backup_count(), 3);
    let original = node.sh(DESCRIBE);
    // Without these capabilities, root cannot read the files of another user.
    node.sh(r#"mv restic real; printf '#!/bin/sh\nexec setpriv --bounding-set -dac_override,-dac_read_search %s/real "$@"' "$PWD" >restic
        chmod 755 restic "$V"; touch "$V/b""#);
    assert!(node.back_up(false).contains("is incomplete"));
    node.sh("mv real restic");
    assert_eq!(node.backup_count(), 4);
    node.restore(true, RESTORED);
    assert_eq!(node.sh(DESCRIBE), original);
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn a_replaced_host_saves_nothing_and_returns_with_the_files_of_its_successor() {
    let node = Node::new();
    assert_eq!(node.back_up(false), "");
    let tags = &node.fixture["tags"];
    node.sh(&format!("sleep 1; echo new >\"$V/later\"; ./restic -r repository --no-cache backup --tag {tags} \"$V\"; rm \"$V/later\""));
    assert!(node.back_up(false).contains("has taken this node's place"));
    node.restore(false, "\"outdated\"");
    node.sh("rm -r \"$V\"");
    node.restore(false, RESTORED);
    assert_eq!(node.sh("cat \"$V/later\""), "new\n");
    assert_eq!(node.back_up(false), "");
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn a_full_or_unmounted_disk_loses_nothing() {
    let mut node = Node::new();
    node.sh(&format!(
        "mount -t tmpfs -o size=8m tmpfs \"$V\"; {FILL}; head -c 5M /dev/urandom >big"
    ));
    let original = node.sh(DESCRIBE);
    node.sh("mv repository moved; mkdir repository; mount -t tmpfs -o size=1m tmpfs repository; cp -a moved/. repository");
    assert!(node.back_up(false).contains("no space left"));
    node.sh("mount -o remount,size=32m repository");
    assert_eq!(node.back_up(false), "");
    node.restore(true, "no space left");
    assert_eq!(node.sh(DESCRIBE), original);
    node.sh("rm \"$V/big\"");
    node.restore(true, RESTORED);
    assert_eq!(node.sh(DESCRIBE), original);

    node.sh("umount \"$V\"");
    assert!(node.back_up(false).contains("was on the mount"));
    node.restore(true, "is not mounted");
    assert_eq!(node.back_up(true), "");
    node.fixture["config.json"]["reserve_percent"] = json!(100);
    node.restore(true, "would evict pods");
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn a_killed_backup_or_restore_can_be_repeated() {
    let node = Node::new();
    node.sh("cd \"$V\"; seq 3000 | xargs touch");
    let original = node.sh(DESCRIBE);
    node.kill_when(&backup_request(false), "ls repository/locks | grep -qv tmp");
    assert_eq!(node.back_up(false), "");
    for stage in ["files", "moving"] {
        node.sh("rm -r \"$V\"/*");
        node.kill_when(&node.restore_request(false), &format!("[ -e 'my disk'/.k3sup-*/{stage} ]"));
        node.restore(false, "\"result\"");
        assert_eq!(node.sh(DESCRIBE), original, "{stage}");
    }
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn a_lock_is_removed_only_if_no_restic_holds_it() {
    let node = Node::new();
    // This command locks the repository exclusively, and then waits for its input.
    let lock = |launcher: &str| {
        let script = format!(
            "exec {launcher} ./restic -r repository --no-cache key passwd --new-password-file input >/dev/null 2>&1"
        );
        node.sh("rm -f input; mkfifo input");
        let child = node.shell(&script).spawn().unwrap();
        node.sh("until ls repository/locks | grep -qx '[0-9a-f]*'; do sleep 0.05; done");
        child
    };
    // The first lock has the process ID 1, which is in use as IDs are after a reboot.
    // The process of the second stays a zombie during the backup.
    for launcher in ["unshare --pid --kill-child", ""] {
        let mut killed = lock(launcher);
        killed.kill().unwrap();
        assert_eq!(node.back_up(false), "", "{launcher}");
        killed.wait().unwrap();
    }
    let mut running = lock("");
    let (opened, result) = std::thread::scope(|scope| {
        let opened = scope.spawn(|| node.open());
        let result = node.back_up(false);
        (opened.join().unwrap(), result)
    });
    running.kill().unwrap();
    running.wait().unwrap();
    assert_eq!(opened, "", "a lock must not keep a restored node from scheduling its backups");
    assert!(result.contains("already locked exclusively"), "{result}");
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn the_service_catches_up_and_a_lost_repository_or_password_is_not_replaced() {
    let mut node = Node::new();
    let mut command = Command::new(BINARY);
    let mut service = command
        .args(["host-task", "back-up-volumes", "config.json"])
        .current_dir(&node.home)
        .spawn()
        .unwrap();
    let maintained = &node.fixture["state.json"]["maintained_unix_s"];
    wait_for("a backup and a check", || {
        (node.send(&json!("state"))["maintained_unix_s"] != *maintained).then_some(())
    });
    service.kill().unwrap();
    service.wait().unwrap();
    assert_eq!(node.backup_count(), 1);

    node.fixture["config.json"]["environment"]["RESTIC_PASSWORD"] = json!("another");
    assert!(node.open().contains("does not open"));
    node.sh("rm -r repository");
    assert!(
        node.open().contains("no longer exists")
            && node.back_up(false).contains("no longer exists")
    );
    node.restore(true, "has no repository");
    assert_eq!(node.back_up(true), "");
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn a_volume_inside_another_does_not_hide_the_loss_of_the_outer_one() {
    let node = Node::new();
    let (original, outer) =
        (node.sh(DESCRIBE), &node.fixture["state.json"]["volumes"][0]["volume"]);
    let inner = json!({ "claim": "a/inner", "claim_uid": "u2", "path": node.home.path().join("my disk/data/sub") });
    node.sh(&format!(
        "echo '{}' >state/state.json",
        json!({ "volumes": [{ "volume": inner }, { "volume": outer }] })
    ));
    assert_eq!(node.back_up(false), "");
    node.sh("rm -r \"$V\"");
    node.send(&json!({ "restore": [[inner, outer], {}] }));
    assert_eq!(node.sh(DESCRIBE), original);

    node.sh("sleep 1; echo new >\"$V/sub/newer\"; rm \"$V/sub/a\"");
    node.send(&json!({ "backup": { "claims": ["a/inner"], "force": false } }));
    node.sh("rm -r \"$V\"");
    let response = node.send(&json!({ "restore": [[inner, outer], {}] })).to_string();
    assert_eq!(response.matches(RESTORED).count(), 2, "{response}");
    assert_eq!(node.sh("cd \"$V\"; ls sub; cat b"), "newer\none\n");
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn a_disk_that_is_mounted_inside_a_volume_gets_its_files() {
    let node = Node::new();
    let mount = "mkdir -p \"$V/disk\"; mount -t tmpfs tmpfs \"$V/disk\"";
    node.sh(&format!("{mount}; echo one >\"$V/disk/file\""));
    let original = node.sh(DESCRIBE);
    assert_eq!(node.back_up(false), "");
    node.restore(true, "disk is mounted inside it");
    node.sh(&format!("umount \"$V/disk\"; rm -r \"$V\"; {mount}"));
    node.restore(false, RESTORED);
    assert_eq!(node.sh(DESCRIBE), original);
    assert_eq!(node.back_up(false), "");

    // A restore fails, and the application writes to the volume before the next one.
    node.sh(&format!("umount \"$V/disk\"; rm -r \"$V\"; {mount}; mount -o remount,ro \"$V/disk\""));
    node.restore(false, "read-only file system");
    node.sh("mount -o remount,rw \"$V/disk\"; cd \"$V\"; echo two >disk/file; echo three >extra");
    let response = node.send(&node.restore_request(false));
    assert_eq!(node.sh(DESCRIBE), original);
    let previous = response[0]["previous"].as_str().unwrap();
    assert_eq!(node.sh(&format!("cd '{previous}'; cat disk/file extra")), "two\nthree\n");
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn altered_data_is_found_on_request_and_its_volume_can_be_left_out() {
    let node = Node::new();
    node.sh("head -c 1M /dev/urandom >\"$V/big\"");
    assert_eq!(node.back_up(false), "");
    node.sh("dd if=/dev/zero bs=4k seek=99 count=1 conv=notrunc of=$(find repository/data -type f -size +500k) 2>&1");
    let state = node.send(&json!({ "backup": { "claims": [], "force": false, "verify": true } }));
    assert_eq!(
        (&state["is_damaged"], &node.send(&json!("state"))["is_damaged"]),
        (&json!(true), &json!(true))
    );
    node.sh("rm -r \"$V\"");
    node.restore(false, "add -e volume_restore_except=shop/data");
    let mut request = node.restore_request(false);
    request["restore"][1]["skipped"] = json!(["shop/data"]);
    assert_eq!(node.send(&request)[0]["result"], "skipped");
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn a_damaged_repository_fails_later_backups_until_it_is_repaired() {
    let node = Node::new();
    node.sh("head -c 1M /dev/urandom >\"$V/big\"");
    assert_eq!(node.back_up(false), "");
    node.sh("find repository/data -type f -size +500k -delete");
    node.restore(true, "is damaged");
    assert!(node.back_up(false).contains("is damaged"));
    node.sh("./restic -r repository --no-cache repair index");
    assert!(node.back_up(false).contains("storing the file again"));
    assert_eq!(node.back_up(false), "");
    node.restore(true, RESTORED);
}

#[test]
#[ignore = "needs Python: run `cargo xtask test`"]
fn restic_is_downloaded_and_checked_against_the_checksums_of_its_release() {
    let lab = k3s::lab(
        1,
        0,
        "    config: {disable-agent: true}\n    volume_backup: {repository: /unused, password: secret}\n",
    );
    let mirror = Mirror::start(lab.dir.path());
    lab.add_vars(&format!("    volume_restic_url: {}\n", mirror.url));
    let up_with = |edit: &str| {
        let script = format!(
            "mkdir -p mirror/v0.18.1; cd mirror/v0.18.1; for arch in amd64 arm64; do
            /usr/bin/python3 -c 'import bz2, os; os.write(1, bz2.compress(b\"restic\"))' >restic_0.18.1_linux_$arch.bz2
            done; sha256sum restic* >SHA256SUMS; {edit}"
        );
        assert!(
            Command::new("sh")
                .args(["-ec", &script])
                .current_dir(&lab.dir)
                .status()
                .unwrap()
                .success()
        );
        let mut up = lab.command(["up", "--force", "-i", lab.inventory_path()]);
        up.env("SSL_CERT_FILE", &mirror.certificate)
            .env("XDG_CACHE_HOME", lab.dir.path().join("cache"));
        shown(&up.output().unwrap())
    };
    let output = up_with("truncate -s 9 restic*");
    assert!(output.contains("the download was discarded"), "{output}");
    let output = up_with("true");
    let installed =
        std::fs::read_to_string(lab.host_dir("server1").join("usr/local/bin/k3sup-restic"));
    assert_eq!(installed.expect(&output), "restic");
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn the_tags_of_a_hold_are_read() {
    let node = Node::new();
    let (tags, hold) = (&node.fixture["tags"], &node.fixture["tags of a hold"]);
    node.sh(&format!("./restic -r repository --no-cache backup --tag {tags} --tag {hold} \"$V\""));
    let listed = &node.send(&json!("list"))[0];
    assert_eq!((&listed["holds"], &listed["releases"]), (&json!(["0123abcd"]), &json!(true)));
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn a_backup_from_a_wrong_clock_does_not_stay_the_newest() {
    let node = Node::new();
    let (tags, order) = (&node.fixture["tags"], &node.fixture["tag after a wrong clock"]);
    let backup = format!("./restic -r repository --no-cache backup --tag {tags} \"$V\"");
    node.sh(&format!("{backup} --time '2090-01-01 00:00:00'; {backup} --tag {order}"));
    node.sh("echo new >\"$V/later\"");
    assert_eq!(node.back_up(false), "");
    let listed = node.send(&json!("list"));
    let orders = [0, 1, 2].map(|index: usize| listed[index]["order"].as_u64());
    assert_eq!(orders, [None, Some(4_000_000_001), Some(4_000_000_002)]);
    node.sh("rm -r \"$V\"");
    node.restore(false, RESTORED);
    assert_eq!(node.sh("cat \"$V/later\""), "new\n");
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn the_last_backup_before_a_loss_stays_until_it_is_released() {
    let node = Node::new();
    let newest = || node.send(&json!("list")).as_array().unwrap().last().unwrap().clone();
    assert_eq!(node.back_up(false), "");
    let (good, original) = (newest()["id"].clone(), node.sh(DESCRIBE));
    node.sh("rm -r \"$V\"/*; echo new >\"$V/db\"");
    for _ in 0..3 {
        assert_eq!(node.back_up(true), "");
    }
    assert_eq!((node.backup_count(), &newest()["holds"]), (3, &json!([good])));
    let mut request = node.restore_request(true);
    request["restore"][1]["choice"] = json!({ "id": good });
    node.send(&request);
    assert_eq!(node.sh(DESCRIBE), original);
    node.send(&json!({ "backup": { "claims": ["shop/data"], "force": false, "release": true } }));
    assert_eq!((node.backup_count(), &newest()["holds"]), (2, &json!([])));
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn the_top_directory_and_its_parents_return_with_their_attributes() {
    use rustix::fs::{XattrFlags, getxattr, setxattr};
    const ACL: &str = "system.posix_acl_access";
    let node = Node::new();
    let path = node.home.path().join("my disk/data");
    let set = |name: &str, value: &[u8]| setxattr(&path, name, value, XattrFlags::empty()).unwrap();
    let get = |name: &str| {
        let mut value = [0_u8; 100];
        getxattr(&path, name, &mut value[..]).ok().map(|length| value[..length].to_vec())
    };
    // The version, and then tag, permissions and ID of the owner, user 33, the group, the mask and others.
    let entries: [(u16, u16, u32); 5] =
        [(1, 7, !0), (2, 7, 33), (4, 5, !0), (16, 7, !0), (32, 0, !0)];
    let mut acl = 2_u32.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        acl.extend(
            [&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat(),
        );
    }
    set(ACL, &acl);
    set("user.kept", b"1");
    node.sh("chown 12:34 'my disk'; chmod 751 'my disk'");
    assert_eq!(node.back_up(false), "");

    node.sh("rm -r \"$V\"; mkdir \"$V\"");
    set("user.new", b"1");
    node.restore(false, RESTORED);
    assert_eq!([ACL, "user.kept", "user.new"].map(get), [Some(acl), Some(b"1".to_vec()), None]);
    node.sh("rm -r 'my disk'");
    node.restore(false, RESTORED);
    assert_eq!(
        node.sh("stat -c '%u:%g %a' 'my disk'; ls -A | grep -c k3sup || true"),
        "12:34 751\n0\n"
    );
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn a_host_with_selinux_keeps_the_labels_that_a_backup_lacks() {
    let node = Node::new();
    let label = |path: &str| {
        let (path, flags) = (node.home.path().join(path), rustix::fs::XattrFlags::empty());
        rustix::fs::setxattr(path, "security.selinux", b"system_u:object_r:var_t:s0", flags)
            .unwrap();
    };
    node.sh(r#"mv restic real; printf '#!/bin/sh\necho "$@" >%s/last\nexec %s/real "$@"' "$PWD" "$PWD" >restic; chmod 755 restic"#);
    label("state");
    for has_labels in [false, true] {
        if has_labels {
            label("my disk/data");
        }
        assert_eq!(node.back_up(false), "");
        node.restore(true, RESTORED);
        assert_eq!(node.sh("cat last").contains("--exclude-xattr=security.selinux"), !has_labels);
    }
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn files_that_the_application_deletes_meanwhile_leave_a_backup_complete() {
    let node = Node::new();
    // The queue is deleted once restic has begun to read it.
    node.sh(r#"mv restic real; cat >restic <<END
#!/bin/sh
case "\$*" in *backup*)
    mkdir "$V/queue"; (cd "$V/queue"; seq 20000 | xargs touch)
    (until ls -l /proc/\$\$/fd | grep -q queue; do :; done; rm -r "$V/queue") >/dev/null 2>&1 </dev/null &
esac
exec "$PWD/real" "\$@"
END
chmod 755 restic"#);
    assert_eq!(node.back_up(false), "");
    let files = node.send(&json!("list"))[0]["files"].as_u64().unwrap();
    assert!(files < 20000, "{files}");
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn an_append_only_repository_gets_complete_backups() {
    let mut node = Node::new();
    let socket = node.home.path().join("rest.sock");
    let mut command = Command::new(prerequisites::tool("K3SUP_TEST_RCLONE", "restic/bin/rclone"));
    command
        .args(["serve", "restic", "--config=", "--append-only", "--addr"])
        .arg(&socket)
        .arg(node.home.path());
    let mut server = command.stderr(Stdio::null()).spawn().unwrap();
    wait_for("rclone", || socket.exists().then_some(()));
    let location = format!("rest:http+unix://{}:/repository/", socket.display());
    node.fixture["config.json"]["environment"]["RESTIC_REPOSITORY"] = json!(location);
    let (failure, listed) = (node.back_up(false), node.send(&json!("list")));
    server.kill().unwrap();
    server.wait().unwrap();
    assert_eq!(failure, "");
    assert!(listed[0]["is_complete"] == true && listed[1].is_null(), "{listed}");
}

#[test]
#[ignore = "needs restic and root: run `cargo xtask test`"]
fn a_file_of_the_inventory_is_not_the_data_of_a_volume() {
    let mut node = Node::new();
    node.fixture["config.json"]["inventory_files"] =
        json!([node.home.path().join("my disk/data/.keep")]);
    node.sh(r#"find "$V" -mindepth 1 -delete; touch "$V/.keep""#);
    for _ in 0..2 {
        assert_eq!(node.back_up(false), "");
    }
    node.restore(false, "\"kept\"");
    node.sh(r#"echo 1 >"$V/orders""#);
    assert_eq!(node.back_up(false), "");
    node.restore(false, r#"{"volume":2,"backup":2}"#);

    node.sh(r#"rm "$V/orders""#);
    assert!(node.back_up(false).contains("has become empty"));
    node.restore(false, RESTORED);
    assert_eq!(node.sh(r#"cat "$V/orders""#), "1\n");

    node.sh("rm restic");
    node.restore(false, r#""comparison":{"unknown""#);
}
