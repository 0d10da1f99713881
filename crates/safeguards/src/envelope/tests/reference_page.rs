//! Generates the table of `docs/reference/safeguards.md`.

use super::super::spec::{
    IdentityPolicy, RestartPolicy, Resume, SettingsPolicy, SnapshotPolicy, Step,
};
use super::*;

const HEADER: &str = "| Command | Goal | Runs despite | Settings | Files checked | Asks | Snapshot | Servers verified | Finished by |\n|---|---|---|---|---|---|---|---|---|\n";

fn row(spec: &OperationSpec) -> String {
    let step = |step| match step {
        Step::Always => "Yes".to_owned(),
        Step::Never(reason) => format!("No: {reason}"),
    };
    let goal = match spec.goal {
        Goal::Deployed => "What it has deployed serves",
        Goal::Working(_) => "The nodes are ready",
        Goal::Upgraded => "The nodes run the new version",
        Goal::Removed => "The node is no longer listed",
        Goal::Replaced => "The new node is ready, and no application is still starting",
        Goal::Recertified => "The nodes are ready; built-in servers have new certificates",
        Goal::Revoked => "The servers reject the old token",
        Goal::Restored(_) | Goal::Started => "The nodes are ready, and one accepts pods",
        Goal::Own(result) => &format!("In its own steps: {result}"),
    };
    let identity = match spec.identity {
        IdentityPolicy::Exact => "No conflict",
        IdentityPolicy::SameCluster => "Conflicts within the cluster",
        IdentityPolicy::NewMembers => "Renamed hosts",
        IdentityPolicy::Erases => "Clones; without `--limit`, wrong names",
        IdentityPolicy::GeneratedInventory => "Any cluster name",
    };
    let settings = match spec.settings {
        SettingsPolicy::Ignore => "Not compared",
        SettingsPolicy::RecordOne(name) => &format!("Not compared; `{name}` is recorded"),
        SettingsPolicy::Review => "Compared",
        SettingsPolicy::Record => "Compared and recorded",
    };
    let files = match spec.restarts {
        RestartPolicy::Nodes(_) => "On all targets",
        RestartPolicy::K3sNodes(_) => "On K3s",
        RestartPolicy::K3sServers(_) => "On K3s servers",
        RestartPolicy::Planned => "On K3s servers that restart",
        RestartPolicy::Outage => {
            "Warns of disks that would not return, because the power may fail in any case"
        }
        RestartPolicy::Never(reason) => &step(Step::Never(reason)),
    };
    let snapshot = match spec.snapshot {
        SnapshotPolicy::IfPossible => "If possible".to_owned(),
        SnapshotPolicy::Required => "Yes".to_owned(),
        SnapshotPolicy::IfDestructive => "If it deletes objects or changes K3s".to_owned(),
        SnapshotPolicy::Never(reason) => step(Step::Never(reason)),
    };
    let resume = match spec.resume {
        Resume::Repeat => "Itself",
        Resume::Continue([]) => "Itself, without the finished nodes",
        Resume::Continue(arguments) => {
            &format!("Itself; with `{}`, without the finished nodes", arguments.join(" "))
        }
        Resume::RepeatOrUp => "Itself or `up`",
        Resume::Fence => "What the fence names",
        Resume::Unneeded => "Not recorded",
    };
    let (command, asks, verifies) = (spec.command, step(spec.confirm), step(spec.verify));
    format!(
        "| `{command}` | {goal} | {identity} | {settings} | {files} | {asks} | {snapshot} | {verifies} | {resume} |\n"
    )
}

#[test]
fn the_reference_page_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/safeguards.md");
    let page = std::fs::read_to_string(path).unwrap();
    let (before, rest) = page.split_once(HEADER).unwrap();
    let rows: String = OperationSpec::ALL.iter().copied().map(row).collect();
    let expected = format!("{before}{HEADER}{rows}\n{}", rest.split_once("\n\n").unwrap().1);
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        std::fs::write(path, &expected).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == expected,
        "run this test with UPDATE_REFERENCE=1"
    );
}
