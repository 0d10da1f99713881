//! `snapshot` on K3s: no command removes a snapshot that it was not asked to remove.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::Value;

use crate::support::bucket::{MockS3, Quirks};
use crate::support::k3s::{self, Release};
use crate::support::{Lab, shown, subnet};

/// A release that prunes S3 on every save, and keeps five snapshots there by default.
const PRUNES_ON_SAVE: &str = "v1.33.5+k3s1";

/// Returns a lab of this K3s version, with more variables.
fn lab(servers: usize, version: &str, vars: &str) -> Lab {
    let lab = k3s::lab(servers, 0, vars);
    let binary = Release::of(version).write(&lab.dir.path().join("fake-k3s"));
    lab.replace_in_inventory(k3s::fake(), &binary);
    lab
}

/// Returns the inventory's `snapshot` with S3 at `endpoint`, and more keys of `s3`.
fn with_s3(endpoint: &str, more: &str) -> String {
    format!(
        "    snapshot: {{retention: 8, s3: {{endpoint: 'http://{endpoint}', bucket: b, \
         access_key: key, secret_key: hunter2, folder: ''{more}}}}}\n"
    )
}

fn bucket() -> MockS3 {
    MockS3::start(Quirks::default())
}

/// Puts `count` old snapshots of server1 into the bucket.
fn fill(s3: &MockS3, base: &str, count: usize) {
    for number in 0..count {
        let mut stream = TcpStream::connect(&s3.endpoint).unwrap();
        let path = format!("/b/{base}-server1-{}", 1_700_000_000 + number);
        write!(stream, "PUT {path} HTTP/1.1\r\nContent-Length: 1\r\n\r\nx").unwrap();
        stream.read_exact(&mut [0; 12]).unwrap();
    }
}

/// Saves a snapshot; returns its name and the warnings.
#[track_caller]
fn save(lab: &Lab, more: &[&str]) -> (String, String) {
    let args = [&["snapshot", "save", "-i", lab.inventory_path(), "--output", "json"], more];
    let saved: Value = serde_json::from_str(&lab.ok(args.concat())).unwrap();
    (saved["snapshots"][0]["name"].as_str().unwrap().to_owned(), saved["problems"].to_string())
}

fn is_local(lab: &Lab, server: &str, name: &str) -> bool {
    lab.host_dir(server).join("var/lib/rancher/k3s/server/db/snapshots").join(name).exists()
}

fn drop_in(lab: &Lab) -> String {
    let path = lab.host_dir("server1").join("etc/rancher/k3s/config.yaml.d/snapshot-s3.yaml");
    std::fs::read_to_string(path).unwrap()
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn removing_a_local_snapshot_leaves_its_copy_in_s3() {
    let s3 = bucket();
    let lab = lab(1, k3s::VERSION, &with_s3(&s3.endpoint, ""));
    lab.up(&[]);
    let (name, warnings) = save(&lab, &[]);
    assert_eq!((s3.snapshots(), warnings.as_str()), (vec![name.clone()], "[]"));
    // K3s reports success even if it cannot delete the file.
    std::fs::write(lab.host_dir("server1").join("fake-k3s-keeps-snapshots"), "").unwrap();
    lab.operate_ok(&["snapshot", "rm", &name, "--from", "server1"]);
    assert!(!is_local(&lab, "server1", &name));
    assert_eq!(s3.snapshots(), [name]);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn saving_prunes_nothing_in_s3_not_even_before_a_restore() {
    let s3 = bucket();
    let lab = lab(1, PRUNES_ON_SAVE, &with_s3(&s3.endpoint, ""));
    lab.up(&[]);
    assert!(drop_in(&lab).contains("etcd-s3-retention: 8\n"), "{}", drop_in(&lab));
    fill(&s3, "on-demand", 9);
    fill(&s3, "before-restore", 9);
    let (name, _) = save(&lab, &[]);
    assert_eq!(s3.snapshots().len(), 19);
    lab.operate_ok(&["restore", "--snapshot", &name]);
    assert_eq!(s3.snapshots().len(), 20, "{:?}", s3.snapshots());
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn saving_prunes_nothing_when_the_s3_settings_are_in_a_secret() {
    let s3 = bucket();
    let vars = with_s3(&s3.endpoint, ", config_secret: k3s-s3");
    let lab = lab(1, PRUNES_ON_SAVE, &vars);
    lab.up(&[]);
    // Next to the Secret's name, the setting would make this release ignore the Secret.
    assert!(!drop_in(&lab).contains("retention"), "{}", drop_in(&lab));
    let state = k3s::state(&lab);
    let cluster = state["clusters"].as_object().unwrap().values().next().unwrap();
    assert_eq!(cluster["secrets"]["k3s-s3"]["data"]["etcd-s3-retention"], "OA==", "8 in base64");
    fill(&s3, "on-demand", 9);
    let (name, warnings) = save(&lab, &[]);
    assert_eq!((s3.snapshots().len(), warnings.as_str()), (10, "[]"));
    assert!(s3.snapshots().contains(&name));
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_snapshot_is_saved_locally_when_s3_is_unreachable() {
    let vars = with_s3(&format!("{}:9000", subnet::address()), ", timeout: 1s");
    let lab = lab(1, k3s::VERSION, &vars);
    lab.up(&[]);
    let output = lab.run(["snapshot", "save", "-i", lab.inventory_path()]);
    let text = shown(&output);
    assert!(!output.status.success() && text.contains("is not in S3"), "{text}");
    assert!(!text.contains("hunter2"), "{text}");
    let name = text.split_whitespace().find(|it| it.starts_with("on-demand-")).unwrap();
    assert!(is_local(&lab, "server1", name), "{text}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn releases_that_follow_the_server_setting_save_on_the_right_host() {
    let lab = lab(3, "v1.30.2+k3s1", "");
    lab.up(&[]);
    let (name, _) = save(&lab, &["--on", "server2"]);
    assert!(name.starts_with("on-demand-server2-") && is_local(&lab, "server2", &name), "{name}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn the_port_and_directory_come_from_the_installed_settings() {
    let lab = lab(1, k3s::VERSION, "");
    lab.up(&[]);
    let directory = lab.host_dir("server1").join("backups");
    let settings = format!("https-listen-port: 7443\netcd-snapshot-dir: {}\n", directory.display());
    let path = lab.host_dir("server1").join("etc/rancher/k3s/config.yaml.d/mine.yaml");
    std::fs::write(path, settings).unwrap();
    let (name, _) = save(&lab, &[]);
    assert!(directory.join(name).exists());
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn k3s_1_21_gets_only_the_flags_and_settings_that_it_has() {
    let s3 = bucket();
    let lab = lab(1, "v1.21.3+k3s1", &with_s3(&s3.endpoint, ""));
    lab.up(&[]);
    assert!(!drop_in(&lab).contains("retention"), "{}", drop_in(&lab));
    let (name, warnings) = save(&lab, &[]);
    assert_eq!((s3.snapshots(), warnings.as_str()), (vec![name.clone()], "[]"));
    let removed = lab.operate(&["snapshot", "rm", &name, "--from", "server1"]);
    assert!(removed.status.success() && !is_local(&lab, "server1", &name), "{}", shown(&removed));
    assert_eq!(s3.snapshots(), [name]);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn status_and_doctor_report_the_age_of_the_newest_snapshot() {
    let s3 = bucket();
    let lab = lab(1, k3s::VERSION, &with_s3(&s3.endpoint, ""));
    lab.up(&[]);
    let finding = || {
        let output = lab.run(["doctor", "-i", lab.inventory_path(), "--output", "json"]);
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        let mut findings = report["findings"].as_array().unwrap().iter();
        findings.find(|found| found["check"] == "snapshots").unwrap().clone()
    };
    assert_eq!(finding()["value"], "none");

    // An old snapshot is on the disk, and only an older one is in S3.
    fill(&s3, "etcd-snapshot", 1);
    let directory = lab.host_dir("server1").join("var/lib/rancher/k3s/server/db/snapshots");
    std::fs::create_dir_all(&directory).unwrap();
    std::fs::write(directory.join("etcd-snapshot-server1-1700009999"), "x").unwrap();
    let standing = &lab.wait_for_status()["snapshots"][0];
    assert_eq!(standing["last_unix_s"], 1_700_009_999, "{standing}");
    assert_eq!(standing["uploaded_unix_s"], 1_700_000_000, "{standing}");
    assert!(finding()["message"].as_str().unwrap().contains("on its own disk only"));

    let (name, _) = save(&lab, &[]);
    let found = finding();
    assert!(found["severity"] == "good" && found["value"].to_string().contains("in S3"), "{found}");
    let text = lab.ok(["status", "-i", lab.inventory_path()]);
    assert!(text.contains(&name), "{text}");
    let member = text.lines().find(|line| line.starts_with("server1-")).unwrap();
    let id = member.split_whitespace().nth(1).unwrap();
    assert!(u64::from_str_radix(id, 16).is_ok(), "the ID column has etcd's ID: {text}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn temporary_credentials_upload_a_snapshot() {
    let s3 = MockS3::start(Quirks { session_token: Some("temporary"), ..Quirks::default() });
    let lab = lab(1, k3s::VERSION, &with_s3(&s3.endpoint, ", session_token: temporary"));
    lab.up(&[]);
    let (name, warnings) = save(&lab, &[]);
    assert_eq!(warnings, "[]");
    assert!(s3.snapshots().contains(&name) && is_local(&lab, "server1", &name));
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn verify_takes_latest_as_a_name() {
    let lab = lab(1, k3s::VERSION, "");
    lab.up(&[]);
    let (name, _) = save(&lab, &[]);
    let text = lab.ok(["snapshot", "verify", "latest", "-i", lab.inventory_path()]);
    assert!(text.contains(&name), "{text}");
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_snapshot_that_cannot_be_read_is_not_called_damaged() {
    let s3 = MockS3::start(Quirks { unreadable: true, ..Quirks::default() });
    let lab = lab(1, k3s::VERSION, &with_s3(&s3.endpoint, ""));
    lab.up(&[]);
    fill(&s3, "etcd-snapshot", 1);
    let output = lab.run(["snapshot", "verify", "-i", lab.inventory_path()]);
    let text = crate::support::shown(&output);
    assert_eq!(output.status.code(), Some(4), "{text}");
    assert!(text.contains("was not verified") && !text.contains("damaged snapshots"), "{text}");
}
