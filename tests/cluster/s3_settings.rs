//! Snapshots in S3 with wrong keys, with a bucket that forbids deletion, and beside a restore drill.

use crate::support::bucket::{MockS3, Quirks};
use crate::support::{Lab, k3s, shown, wait_for};

fn settings(s3: &MockS3, more: &str) -> String {
    let keys = "bucket: b, folder: ./live, access_key: k, secret_key: hunter2";
    format!(
        "    snapshot: {{retention: 1, s3: {{endpoint: 'http://{}', {keys}}}, {more}}}\n",
        s3.endpoint
    )
}

fn cluster(s3: &MockS3, more: &str) -> Lab {
    let lab = Lab::new(1, 0);
    lab.add_vars(&settings(s3, more));
    lab
}

/// Returns the exit status and the output of a command.
fn run(lab: &Lab, line: &str) -> String {
    shown(&lab.run(line.split(' ').chain(["-i", lab.inventory_path()])))
}

#[track_caller]
fn expect(lab: &Lab, line: &str, code: i32, text: &str) {
    let output = run(lab, line);
    assert!(
        output.contains(&format!("exit status: {code}\n")) && output.contains(text),
        "{output}"
    );
    assert!(!output.contains("hunter2") && !output.contains("<Error>"), "{output}");
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn wrong_keys_are_reported_and_the_upload_follows_their_correction() {
    let read_only = MockS3::start(Quirks { denied: Some("PUT"), ..Quirks::default() });
    expect(&cluster(&read_only, ""), "up", 5, "Access Denied");

    let s3 = MockS3::start(Quirks { session_token: Some("valid"), ..Quirks::default() });
    let lab = cluster(&s3, "disabled: true");
    lab.replace_in_inventory("server1", "s3");
    expect(&lab, "up", 5, "S3 refuses the keys");
    expect(&lab, "up --force", 0, "keep a copy of");
    expect(&lab, "doctor", 1, "S3 refuses the keys");
    wait_for("the status", || run(&lab, "status").contains("S3 refuses the keys").then_some(()));
    expect(&lab, "snapshot save", 2, "server:s3");
    lab.replace_in_inventory("bucket: b", "bucket: b, session_token: valid");
    lab.up(&[]);
    let object = wait_for("the upload", || s3.snapshots().pop());
    assert!(!object.contains('%'), "{object}");
    assert!(
        run(&lab, "doctor").contains("old) could be restored with the inventory and a copy of")
    );

    let name = object.rsplit('/').next().unwrap();
    expect(&lab, &format!("snapshot rm {name} --from server:s3 -y"), 0, "removed");
    assert!(s3.snapshots().len() == 1 && !run(&lab, "snapshot ls").contains("server:s3"));
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_denied_retention_is_reported() {
    let s3 = MockS3::start(Quirks { denied: Some("DELETE"), ..Quirks::default() });
    let lab = cluster(&s3, "schedule: '@every 1s'");
    let advice = "`snapshot.s3.retention: 0`";
    expect(&lab, "up --force", 0, advice);
    wait_for("the warning", || run(&lab, "status").contains(advice).then_some(()));
    assert!(run(&lab, "doctor").contains(advice));
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_drill_neither_deletes_nor_displaces_the_snapshots_of_the_original() {
    let s3 = MockS3::start(Quirks::default());
    let (live, drill) = (cluster(&s3, "disabled: true"), cluster(&s3, "schedule: '@every 2s'"));
    live.add_vars("    token: saved-token\n");
    live.up(&[]);
    expect(&live, "snapshot save --name etcd-snapshot", 0, "saved");
    let original = s3.snapshots().remove(0);
    expect(&drill, "restore --snapshot latest -y", 5, "put your copy of that file there");
    expect(&drill, "restore --snapshot latest -y -e token=saved-token", 0, "will write to");
    let first = wait_for("a snapshot", || s3.snapshots().into_iter().find(|it| *it != original));
    wait_for("the retention", || (!s3.snapshots().contains(&first)).then_some(()));
    expect(&drill, "snapshot prune -y", 0, "");
    assert!(s3.snapshots().contains(&original));
    expect(&live, "restore --snapshot latest --check", 7, original.rsplit('/').next().unwrap());
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_drill_of_k3s_needs_a_folder_of_its_own() {
    let s3 = MockS3::start(Quirks::default());
    let variables = settings(&s3, "").replace("./", "") + "    token: saved-token\n";
    let (live, drill) = (k3s::lab(1, 0, &variables), k3s::lab(1, 0, &variables));
    live.up(&[]);
    expect(&live, "snapshot save", 0, "saved");
    expect(&drill, "restore --snapshot latest -y", 6, "would delete its snapshots");
}

/// The fake's snapshots have no objects that can be read.
#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_folder_of_k3s_is_not_taken_for_free_if_its_users_cannot_be_read() {
    let s3 = MockS3::start(Quirks { unreadable: true, ..Quirks::default() });
    let lab = k3s::lab(1, 0, &settings(&s3, "").replace("./", ""));
    let unknown_owner = "it is unknown whether another cluster uses";
    expect(&lab, "up", 0, unknown_owner);
    expect(&lab, "snapshot save", 0, "saved");
    expect(&lab, "snapshot fetch latest --from server1 --plain --file copy", 0, "verified");
    expect(&lab, "reset -y", 0, "");
    expect(&lab, "restore copy --check", 6, "the snapshot's servers cannot be read");
    expect(&lab, "restore copy --check --allow-shared-folder", 7, unknown_owner);
}
