//! `restore` and `recover` with `distribution: k3s` on lab hosts, with the fake K3s: K3s's
//! cluster-reset, fencing through the service manager, rollback, and runs that are killed at any
//! point.

use std::path::{Path, PathBuf};
use std::process::Command;

use k3sup_rs_cluster::fence::{Fence, backup_dir_name};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_node::node::config::S3Config;
use k3sup_rs_node::node::snapshots::inspect::inspect;
use k3sup_rs_node::node::snapshots::s3::Bucket;
use k3sup_rs_node::node::wire::WireSecret;

use crate::support::k3s::{lab, state};
use crate::support::s3::S3;
use crate::support::seed::{Random, max_kills};
use crate::support::{Lab, shown, unchanged_hosts, wait_for};

const SERVERS: [&str; 3] = ["server1", "server2", "server3"];

fn kubectl(lab: &Lab, host: &str, args: &[&str]) -> String {
    crate::support::k3s::kubectl(lab, host, args).unwrap()
}

fn configmaps(lab: &Lab) -> String {
    kubectl(lab, "server1", &["get", "configmaps"]).trim().to_owned()
}

fn data(lab: &Lab, host: &str) -> PathBuf {
    lab.host_dir(host).join("var/lib/rancher/k3s")
}

/// Asserts that there are three members, all nodes are ready and no server is fenced, and that no
/// server ever started with old data or ran during a reset.
#[track_caller]
fn assert_healthy(lab: &Lab, nodes: usize) {
    wait_for("members and ready nodes", || {
        let status = lab.status()?;
        let ready = status["nodes"].as_array()?.iter().filter(|node| node["ready"] == true);
        let right = ready.count() == nodes && status["members"].as_array()?.len() == 3;
        right.then_some(())
    });
    for server in SERVERS {
        assert!(!data(lab, server).join("server/fence.json").exists(), "{server} is fenced");
        let unit = lab.host_dir(server).join("etc/systemd/system/k3s.service.d");
        let drop_ins = std::fs::read_dir(unit).unwrap().map(|entry| entry.unwrap().file_name());
        let drop_ins: Vec<_> = drop_ins.filter(|name| name != "k3sup-passwd.conf").collect();
        assert_eq!(drop_ins, ["k3sup-restarts.conf"], "{server}");
        let settings = lab.host_dir(server).join("etc/rancher/k3s/config.yaml.d/bootstrap.yaml");
        let settings = std::fs::read_to_string(settings).unwrap();
        assert!(
            settings.contains("server: https://"),
            "{server} would create a new cluster: {settings}"
        );
    }
    let state = state(lab);
    assert!(state["revived"].is_null(), "old data was started: {}", state["revived"]);
    assert!(state["disturbed"].is_null(), "a server ran during a reset");
}

pub(super) fn lose(lab: &Lab, host: &str) {
    lab.lab("kill", host);
    std::fs::remove_dir_all(lab.host_dir(host)).unwrap();
}

fn count_data_backups(lab: &Lab, host: &str) -> usize {
    let entries = std::fs::read_dir(data(lab, host).join("server/db")).unwrap().flatten();
    let names = entries.map(|entry| entry.file_name().into_string().unwrap());
    names.filter(|name| name.starts_with("etcd-old-") && !name.ends_with("-k3s")).count()
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_lost_quorum_is_recovered() {
    let lab = lab(3, 1, "");
    lab.up(&[]);
    kubectl(&lab, "server1", &["create", "configmap", "both"]);
    lab.refused("recover", &[], 6);

    // Two of three lose their disks.
    lose(&lab, "server1");
    kubectl(&lab, "server2", &["create", "configmap", "late"]);
    lose(&lab, "server3");
    let printed = lab.refused("recover", &["--check"], 7);
    assert!(printed.contains("server2: its log ends with entry 12 of term 2"), "{printed}");
    std::fs::write(lab.host_dir("server2").join("fake-k3s-crashes-once"), "").unwrap();
    let printed = lab.ok(lab.args("recover", &[]));
    assert!(printed.contains("with its own data"), "{printed}");
    assert_healthy(&lab, 4);
    assert_eq!(configmaps(&lab), "both\nlate");
    assert_eq!(state(&lab)["resets"], 1);
    assert_eq!(count_data_backups(&lab, "server2"), 1, "the old data is kept");
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), 4, "{again}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_rollback_is_refused_once_another_server_has_joined() {
    let lab = lab(3, 0, "");
    lab.up(&[]);
    let file = snapshot(&lab, "early");
    kubectl(&lab, "server1", &["create", "configmap", "late"]);
    lab.lab("kill", "server3");
    let printed = lab.ok(lab.args("restore", &[text(&file), "--leave-out", "server3"]));
    assert!(printed.contains("2 of 3 nodes are ready and schedulable (not server3)"), "{printed}");
    std::fs::remove_dir_all(lab.host_dir("server3")).unwrap();
    lab.up(&[]);
    let refusal = lab.refused("restore", &["--rollback"], 6);
    assert!(refusal.contains("server3 joined after the restore"), "{refusal}");
    let name = refusal.split(' ').find(|word| word.starts_with("before-restore-"));
    lab.ok(lab.args("restore", &[name.expect(&refusal).trim_end_matches(['`', ','])]));
    assert_healthy(&lab, 3);
    assert_eq!(configmaps(&lab), "late");

    // The backup of the credentials is of no use without that of the store.
    let backups = ["server1", "server2"].map(|server| {
        let record = std::fs::read(data(&lab, server).join("server/restored.json")).unwrap();
        let record: Fence = serde_json::from_slice(&record).unwrap();
        let backup = data(&lab, server).join("server/db").join(backup_dir_name(record.stamp()));
        std::fs::rename(&backup, lab.dir.path().join(server)).unwrap();
        backup
    });
    let refusal = lab.refused("restore", &["--rollback"], 6);
    assert!(refusal.contains("only server3 can return to it"), "{refusal}");

    // server2 joins the old cluster as a new member.
    std::fs::rename(lab.dir.path().join("server1"), &backups[0]).unwrap();
    let printed = lab.ok(lab.args("restore", &["--rollback"]));
    assert_eq!(printed.matches("server1: stop the node").count(), 1, "{printed}");
    assert_healthy(&lab, 3);
    assert_eq!(configmaps(&lab), "");
}

/// Takes a snapshot on a server and copies it to the test's directory.
fn snapshot(lab: &Lab, name: &str) -> PathBuf {
    // Some labs name a bucket that does not exist, so that the command fails after the local copy.
    let printed = shown(&lab.run(["snapshot", "save", "-i", lab.inventory_path(), "--name", name]));
    let name = printed.split_whitespace().find(|word| word.starts_with(name)).unwrap();
    let file = lab.dir.path().join(name);
    let from = data(lab, "server1").join("server/db/snapshots").join(name);
    std::fs::copy(from, &file).unwrap();
    file
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Compresses the snapshot as K3s does.
fn zipped(file: &Path) -> PathBuf {
    let packed = PathBuf::from(format!("{}.zip", text(file)));
    let code = "import sys, zipfile, os; z = zipfile.ZipFile(sys.argv[2], 'w', zipfile.ZIP_DEFLATED); \
                z.write(sys.argv[1], os.path.basename(sys.argv[1])); z.close()";
    let status = Command::new("python3").args(["-c", code]).args([file, &packed]).status();
    assert!(status.unwrap().success());
    packed
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_running_cluster_is_restored_and_rolled_back() {
    // S3 is configured in K3s's own settings, but the reset must not look for the file there.
    let s3 =
        "    config: {etcd-s3: true, etcd-s3-bucket: b, etcd-s3-endpoint: 'http://127.0.0.1:9/'}\n";
    let lab = lab(3, 1, s3);
    lab.up(&[]);
    let settings = lab.host_dir("server1").join("etc/rancher/k3s/config.yaml");
    let settings = std::fs::read_to_string(settings).unwrap();
    for right in ["etcd-s3-endpoint: 127.0.0.1:9\n", "etcd-s3-insecure: true\n"] {
        assert!(settings.contains(right), "{settings}");
    }
    kubectl(&lab, "server1", &["create", "configmap", "saved"]);
    let file = snapshot(&lab, "mine");
    kubectl(&lab, "server1", &["create", "configmap", "later"]);

    // A refused restore leaves the cluster running.
    let mut damaged = std::fs::read(&file).unwrap();
    damaged[9000] ^= 1;
    let bad = lab.dir.path().join("damaged-server1-1790000000");
    std::fs::write(&bad, &damaged).unwrap();
    let printed = lab.refused("restore", &["--snapshot", text(&bad)], 5);
    assert!(printed.contains("damaged") && printed.contains("nothing was stopped"), "{printed}");
    std::fs::write(&bad, &damaged[..damaged.len() / 2]).unwrap();
    lab.refused("restore", &["--snapshot", text(&bad)], 5);
    let printed = lab.refused("restore", &["--snapshot", text(&file), "-e", "token=another"], 5);
    assert!(printed.contains("the token is not the one"), "{printed}");
    lab.refused("restore", &["--snapshot", "no-such-snapshot"], 5);
    lab.refused("restore", &["--snapshot", text(&file), "--leave-out", "server3"], 6);
    let endpoint = "datastore_endpoint=postgres://k3s@db.example.com:5432/k3s";
    let printed = lab.refused("restore", &["--snapshot", text(&file), "-e", endpoint], 6);
    assert!(printed.contains("external datastore"), "{printed}");
    lab.refused("restore", &["--rollback"], 5);
    let plan = lab.refused("restore", &["--snapshot", "latest", "--check"], 7);
    assert!(plan.contains("server1: fence it") && plan.contains("revision 3, 2 keys"), "{plan}");
    assert_eq!(configmaps(&lab), "saved\nlater");
    assert!(state(&lab)["resets"].is_null());

    let printed = lab.ok(lab.args("restore", &["--snapshot", text(&file)]));
    assert!(printed.contains("a safety snapshot of the current state is on server"), "{printed}");
    assert_healthy(&lab, 4);
    assert_eq!(configmaps(&lab), "saved");
    let again = lab.up(&[]);
    assert_eq!(unchanged_hosts(&again), 4, "{again}");

    lab.ok(lab.args("restore", &["--rollback"]));
    assert_healthy(&lab, 4);
    assert_eq!(configmaps(&lab), "saved\nlater");
    assert_eq!(count_data_backups(&lab, "server1"), 0, "the old data was moved back");
}

/// Uploads a snapshot as K3s does: into its folder, under its name, with no other objects.
fn upload(s3: &S3, file: &Path) {
    let view = inspect(file).unwrap();
    let config = S3Config {
        endpoint: s3.endpoint(),
        bucket: s3.bucket.to_owned(),
        folder: "k3s".to_owned(),
        access_key: "key".to_owned(),
        secret_key: WireSecret(Secret::new("hunter2")),
        insecure: true,
        ..S3Config::default()
    };
    let bucket = Bucket::open(&config).unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(bucket.upload(file, &view)).unwrap();
}

#[test]
#[ignore = "needs moto and Python 3: run `cargo xtask test`"]
fn a_snapshot_in_s3_is_fetched_and_restored() {
    let s3 = S3::start();
    let vars = format!(
        "    snapshot: {{s3: {{endpoint: '{}', bucket: {}, folder: k3s, insecure: true, access_key: key, \
         secret_key: hunter2}}}}\n",
        s3.endpoint(),
        s3.bucket
    );
    let lab = lab(3, 0, &vars);
    lab.up(&[]);
    kubectl(&lab, "server1", &["create", "configmap", "saved"]);
    let file = snapshot(&lab, "mine");
    upload(&s3, &file);
    let name = file.file_name().unwrap().to_str().unwrap();
    for url in [format!("s3://{}/k3s/{name}", s3.bucket), name.to_owned()] {
        for server in SERVERS {
            // Only the first server has snapshots.
            let _ = std::fs::remove_dir_all(data(&lab, server).join("server/db/snapshots"));
        }
        kubectl(&lab, "server1", &["create", "configmap", "later"]);
        assert_eq!(configmaps(&lab), "saved\nlater");
        let printed = lab.ok(lab.args("restore", &["--snapshot", &url]));
        assert!(!printed.contains("hunter2"), "{printed}");
        assert_healthy(&lab, 3);
        assert_eq!(configmaps(&lab), "saved");
    }
    let missing = format!("s3://{}/k3s/no-such-snapshot", s3.bucket);
    lab.refused("restore", &["--snapshot", &missing], 5);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_snapshot_of_one_server_becomes_three_on_fresh_hosts() {
    let lab = lab(3, 0, "");
    lab.up(&["--limit", "server1", "--skip-preflight"]);
    kubectl(&lab, "server1", &["create", "configmap", "one"]);
    let file = zipped(&snapshot(&lab, "single"));
    lose(&lab, "server1");
    let printed = lab.ok(lab.args("restore", &["--snapshot", text(&file)]));
    assert!(printed.contains("\ndone\n"), "no host had old data: {printed}");
    assert_healthy(&lab, 3);
    assert_eq!(configmaps(&lab), "one");
    let state = state(&lab);
    assert_eq!((&state["founded"], &state["resets"]), (&1.into(), &1.into()), "{state:#}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_restore_killed_at_any_point_completes_on_rerun() {
    let mut random = Random::new();
    let lab = lab(3, 1, "");
    lab.up(&[]);
    kubectl(&lab, "server1", &["create", "configmap", "saved"]);
    let file = snapshot(&lab, "mine");
    let how = ["--snapshot", text(&file)];
    let most = max_kills();
    let (mut kills, mut ends) = (0, 0);
    while kills < most {
        let lines = 1 + usize::try_from(random.below(8)).unwrap();
        let how: &[&str] = if is_fenced(&lab) { &["--resume"] } else { &how };
        if lab.killed_at_step(&lab.args("restore", how), lines) {
            kills += 1;
            // Rebooting a host whose restore is unfinished must not start K3s.
            for server in SERVERS.iter().filter(|_| random.below(3) == 0) {
                lab.lab("kill", server);
                lab.lab("start", server);
            }
            continue;
        }
        ends += 1;
        assert_healthy(&lab, 4);
        assert_eq!(configmaps(&lab), "saved");
        kubectl(&lab, "server1", &["create", "configmap", "later"]);
    }
    let how: &[&str] = if is_fenced(&lab) { &["--resume"] } else { &how };
    lab.ok(lab.args("restore", how));
    assert_healthy(&lab, 4);
    assert_eq!(configmaps(&lab), "saved");
    eprintln!("{kills} kills, {} uninterrupted runs", ends + 1);
}

fn is_fenced(lab: &Lab) -> bool {
    SERVERS.iter().any(|server| data(lab, server).join("server/fence.json").exists())
}
