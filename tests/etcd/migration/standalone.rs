//! Restores stand-alone members from an etcd snapshot, and compares
//! `k3sup-rs etcdctl snapshot status|restore` with `etcdutl`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use k3sup_rs_node::node::database::bump_revision;

use super::{COMPACTED, content, ctl, fill, tools, utl, works};
use crate::support::etcd::{Etcd, Etcdctl, text};
use crate::support::member::Member;
use crate::support::store::Store;
use crate::support::three_members::ThreeMembers;
use crate::support::{BINARY, shown, subnet, wait_for};

const BUMP: i64 = 1_000_000;

fn own(arguments: &[&str]) -> Output {
    let mut command = Command::new(BINARY);
    command.env_clear().args(["etcdctl", "snapshot"]).args(arguments);
    command.output().expect("it runs")
}

/// Restores one of three members.
fn restore(
    trio: &ThreeMembers,
    member: usize,
    members: &[usize],
    from: &Path,
    more: &[&str],
) -> Output {
    let (name, url) = (format!("m{member}"), trio.url(member, 2380));
    let data = trio.directory.path().join(&name);
    let initial = trio.initial(members);
    let mut arguments = vec!["restore", from.to_str().unwrap(), "--name", &name];
    arguments.extend(["--data-dir", data.to_str().unwrap(), "--initial-cluster", &initial]);
    arguments.extend(["--initial-advertise-peer-urls", &url]);
    arguments.extend(more);
    own(&arguments)
}

fn same_status(etcdutl: &Path, file: &Path) {
    let file = file.to_str().unwrap();
    for shape in ["simple", "json", "table"] {
        let theirs = utl(etcdutl, &["snapshot", "status", file, "-w", shape]);
        let ours = own(&["status", file, "-w", shape]);
        assert!(ours.status.success(), "{}", shown(&ours));
        assert_eq!(text(&ours), text(&theirs));
    }
}

/// Fills a real etcd. Returns the lease, the content, a snapshot and a copy of the database.
fn filled(etcdctl: &Path, home: &Path) -> (String, super::Content, PathBuf, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let db = dir.path().join("data/member/snap/db");
    let etcd = Etcd::start_in(dir, &subnet::address());
    let (real, store) = (ctl(etcdctl, &etcd.url), Store::plain(std::slice::from_ref(&etcd.url)));
    wait_for("etcd answers", || store.revision().ok());
    let lease = fill(&real, &store);
    let before = content(&real, &store);
    let (saved, copied) = (home.join("saved"), home.join("copied"));
    real.ok(&["snapshot", "save", saved.to_str().unwrap()]);
    // etcd commits its database every 100 ms.
    std::thread::sleep(std::time::Duration::from_secs(1));
    std::fs::copy(db, &copied).unwrap();
    (lease, before, saved, copied)
}

#[test]
#[ignore = "needs etcd 3.5: run `cargo xtask test`"]
fn members_start_from_an_etcd_snapshot() {
    let (etcdctl, etcdutl) = tools();
    let home = tempfile::tempdir().unwrap();
    let (lease, before, saved, copied) = filled(&etcdctl, home.path());
    same_status(&etcdutl, &saved);

    let trio = ThreeMembers::new();
    let all = [1, 2, 3];
    let refused = restore(&trio, 1, &all, &copied, &[]);
    assert!(text(&refused).contains("it has no hash at its end"), "{}", shown(&refused));
    // Leftovers of an interrupted restore must not block a new one.
    std::fs::create_dir_all(trio.directory.path().join("m1/member.part/snap")).unwrap();
    for member in all {
        let from = if member == 3 { &copied } else { &saved };
        let done = restore(&trio, member, &all, from, &["--skip-hash-check"]);
        assert!(done.status.success(), "{}", shown(&done));
    }
    let again = restore(&trio, 1, &all, &saved, &[]);
    assert!(text(&again).contains("not empty"), "{}", shown(&again));

    let mut members = trio.start_cluster(&all, &[]);
    let (own, store) = (ctl(&etcdctl, &trio.url(1, 2379)), trio.store(&all));
    wait_for("the members answer", || store.revision().ok());
    content(&own, &store).assert_same(&before);
    assert_eq!(store.members().unwrap().1.len(), 3);
    works(&own, &store, &lease);

    // Lose one member, then bring it back.
    let pairs = store.all().unwrap().1;
    members[0].kill();
    let two = trio.store(&[2, 3]);
    wait_for("two of three answer", || two.put("two", "members").ok());
    members[0] = trio.start(1, &all, &[]);
    Member::ready(&mut members[0]);
    let one = trio.store(&[1]);
    let found = wait_for("the first one answers", || one.all().ok()).1;
    assert_eq!(found.len(), pairs.len() + 1);
    let saved = home.path().join("saved-of-ours");
    own.ok(&["snapshot", "save", saved.to_str().unwrap()]);
    same_status(&etcdutl, &saved);
}

#[test]
#[ignore = "needs etcd 3.5: run `cargo xtask test`"]
fn bump_revision_matches_etcd() {
    let (etcdctl, etcdutl) = tools();
    let trio = ThreeMembers::new();
    let home = tempfile::tempdir().unwrap();
    let saved = home.path().join("saved");
    {
        let _members = trio.start_cluster(&[1], &[]);
        fill(&ctl(&etcdctl, &trio.url(1, 2379)), &trio.store(&[1]));
        ctl(&etcdctl, &trio.url(1, 2379)).ok(&["snapshot", "save", saved.to_str().unwrap()]);
    }
    let bump = BUMP.to_string();
    let further = ["--bump-revision", &bump, "--mark-compacted"];
    let done = restore(&trio, 2, &[2], &saved, &further);
    assert!(done.status.success(), "{}", shown(&done));
    let alone = restore(&trio, 3, &[3], &saved, &further[..2]);
    assert_eq!(alone.status.code(), Some(5), "{}", shown(&alone));
    let _member = trio.start_cluster(&[2], &[]);

    let address = subnet::address();
    let restored = tempfile::tempdir().unwrap();
    let (data, peer) = (restored.path().join("data"), format!("http://{address}:2380"));
    let initial = format!("real={peer}");
    let mut arguments = vec!["snapshot", "restore", saved.to_str().unwrap()];
    arguments.extend(["--data-dir", data.to_str().unwrap(), "--name=real"]);
    arguments.extend(["--initial-cluster", &initial, "--initial-advertise-peer-urls", &peer]);
    arguments.extend(further);
    utl(&etcdutl, &arguments);
    let etcd = Etcd::start_in(restored, &address);
    let (theirs, ours) = (Store::plain(std::slice::from_ref(&etcd.url)), trio.store(&[2]));
    wait_for("etcd answers", || theirs.revision().ok());

    let (revision, pairs) = ours.all().unwrap();
    assert_eq!((revision, &pairs), (theirs.all().unwrap().0, &theirs.all().unwrap().1));
    assert!(revision > BUMP && !pairs.is_empty());
    let refused =
        |ctl: Etcdctl| ctl.refused(&["get", "large", &format!("--rev={}", COMPACTED + 1)]);
    let words = refused(ctl(&etcdctl, &trio.url(2, 2379)));
    assert!(words.contains("has been compacted"), "{words}");
    wait_for("etcd has compacted", || {
        refused(ctl(&etcdctl, &etcd.url)).contains("has been compacted").then_some(())
    });
    assert_eq!(ours.put("next", "one").unwrap(), theirs.put("next", "one").unwrap());
}

/// K3s restores such a copy with etcd's own code.
#[test]
#[ignore = "needs etcd 3.5: run `cargo xtask test`"]
fn etcd_restores_a_snapshot_whose_revision_was_bumped() {
    const REVISION: i64 = 1_800_000_000_000_000;
    let (etcdctl, etcdutl) = tools();
    let home = tempfile::tempdir().unwrap();
    let (saved, bumped) = (home.path().join("saved"), home.path().join("bumped"));
    let (revision, pairs) = {
        let etcd = Etcd::start();
        let store = Store::plain(std::slice::from_ref(&etcd.url));
        fill(&ctl(&etcdctl, &etcd.url), &store);
        ctl(&etcdctl, &etcd.url).ok(&["snapshot", "save", saved.to_str().unwrap()]);
        store.all().unwrap()
    };
    let copy = File::options().read(true).write(true).create_new(true).open(&bumped).unwrap();
    bump_revision(&File::open(saved).unwrap(), &copy, REVISION).unwrap();

    let address = subnet::address();
    let restored = tempfile::tempdir().unwrap();
    let (data, peer) = (restored.path().join("data"), format!("http://{address}:2380"));
    let initial = format!("real={peer}");
    let mut arguments = vec!["snapshot", "restore", bumped.to_str().unwrap()];
    arguments.extend(["--data-dir", data.to_str().unwrap(), "--name=real"]);
    arguments.extend(["--initial-cluster", &initial, "--initial-advertise-peer-urls", &peer]);
    utl(&etcdutl, &arguments);
    let etcd = Etcd::start_in(restored, &address);
    let store = Store::plain(std::slice::from_ref(&etcd.url));
    assert_eq!(wait_for("etcd answers", || store.all().ok()), (REVISION, pairs));
    let old_read = ["get", "large", &format!("--rev={revision}")];
    assert!(ctl(&etcdctl, &etcd.url).refused(&old_read).contains("has been compacted"));
}
