//! Accounts for every refusal in the source: a test follows its hint, or a line here says why none does.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use super::catalog::{CHOICES, MISTAKES, OUTAGES, UNFINISHED};

/// Why the catalog does not follow the hint of a refusal.
#[derive(Clone, Copy)]
enum Reason {
    /// This function in `tests` follows the hint, in a situation that it has set up anyway.
    FollowedIn(&'static str),
    /// It needs a cluster with pods, where each case takes minutes. The hint is a flag or an edit.
    NeedsPods,
    /// It needs K3s, and the hint is a flag or an edit.
    NeedsK3s,
    /// It needs a damaged, full or foreign disk, store or file. The hint is a repair outside this program.
    NeedsDamage,
    /// It needs a second cluster, or a host with another node on it.
    NeedsAnotherCluster,
    /// It needs a release that is no longer built.
    NeedsOldRelease,
    /// The node prints it when it is started by hand, with etcd's advice.
    OfTheDaemon,
    /// It needs a run that has stopped at one particular step, or two runs at once.
    NeedsInterruption,
}

use Reason::{
    FollowedIn, NeedsAnotherCluster, NeedsDamage, NeedsInterruption, NeedsK3s, NeedsOldRelease,
    NeedsPods, OfTheDaemon,
};

/// The other refusals of each file below `crates`, in the order of the source.
const OTHERS: &[(&str, &[Reason])] = &[
    ("builtin/src/kubernetes/versions.rs", &[NeedsPods]),
    ("k3s/src/prepare/cgroups.rs", &[NeedsK3s]),
    ("k3s/src/prepare/versions.rs", &[NeedsK3s]),
    ("node/src/etcd/data.rs", &[OfTheDaemon]),
    ("node/src/etcd/restore.rs", &[OfTheDaemon]),
    ("node/src/etcd/server.rs", &[OfTheDaemon; 3]),
    ("node/src/node/fence.rs", &[NeedsDamage, OfTheDaemon]),
    ("node/src/node/server.rs", &[NeedsDamage]),
    ("ops/src/adopt/mod.rs", &[NeedsK3s]),
    ("ops/src/defrag/checks.rs", &[NeedsDamage, NeedsAnotherCluster, NeedsDamage]),
    (
        "ops/src/distribution/builtin/credentials.rs",
        &[FollowedIn("ca_rotation_keeps_clients_working_and_retires_the_old_cas")],
    ),
    ("ops/src/distribution/builtin/encryption.rs", &[NeedsPods]),
    ("ops/src/distribution/builtin/key_rotation.rs", &[NeedsOldRelease, NeedsDamage, NeedsDamage]),
    (
        "ops/src/distribution/k3s/restore/check.rs",
        &[
            NeedsK3s,
            NeedsK3s,
            NeedsK3s,
            NeedsK3s,
            NeedsK3s,
            FollowedIn("a_single_server_keeps_sqlite_until_the_inventory_needs_etcd"),
        ],
    ),
    ("ops/src/distribution/k3s/restore/peer_url.rs", &[NeedsK3s]),
    ("ops/src/distribution/k3s/restore/versions.rs", &[NeedsK3s; 2]),
    ("ops/src/distribution/k3s/verify/mod.rs", &[NeedsK3s]),
    ("ops/src/kubeconfig/files.rs", &[FollowedIn("the_context_of_another_cluster_stays")]),
    ("ops/src/kubernetes/mod.rs", &[NeedsK3s]),
    ("ops/src/kubernetes/removed_apis.rs", &[NeedsPods]),
    ("ops/src/local_node.rs", &[OfTheDaemon]),
    ("ops/src/membership/mod.rs", &[NeedsK3s]),
    (
        "ops/src/membership/remove.rs",
        &[FollowedIn("the_advice_for_a_pinned_application_lets_its_node_leave")],
    ),
    ("ops/src/preflight/mod.rs", &[NeedsAnotherCluster]),
    ("ops/src/restore/check.rs", &[NeedsDamage]),
    (
        "ops/src/restore/hazards.rs",
        &[FollowedIn("a_restore_goes_across_a_ca_rotation"), NeedsAnotherCluster],
    ),
    ("ops/src/restore/job.rs", &[NeedsInterruption]),
    ("ops/src/restore/mod.rs", &[NeedsInterruption]),
    ("ops/src/restore/namespace/mod.rs", &[NeedsPods]),
    ("ops/src/restore/release.rs", &[NeedsPods; 2]),
    ("ops/src/restore/servers.rs", &[NeedsK3s]),
    ("ops/src/restore/volumes.rs", &[NeedsPods]),
    ("ops/src/snapshot/push.rs", &[NeedsK3s; 2]),
    ("ops/src/snapshot/remove.rs", &[FollowedIn("the_last_good_snapshot_is_not_removed")]),
    ("ops/src/snapshot/s3_checks.rs", &[NeedsAnotherCluster; 2]),
    ("ops/src/snapshot/selection.rs", &[FollowedIn("latest_never_stands_for_an_older_snapshot")]),
    ("ops/src/token/policy.rs", &[NeedsK3s, NeedsDamage]),
    ("ops/src/upgrade/mod.rs", &[NeedsK3s]),
    ("ops/src/volume/leaving.rs", &[FollowedIn("remove_leaves_the_files"), NeedsPods, NeedsPods]),
    ("ops/src/volume/rehearsal.rs", &[NeedsPods]),
    ("ops/src/volume/restore.rs", &[FollowedIn("one_claim_is_restored")]),
    ("safeguards/src/envelope/agent_settings.rs", &[NeedsPods]),
    ("safeguards/src/envelope/identify.rs", &[NeedsAnotherCluster; 3]),
    (
        "safeguards/src/envelope/lost_data.rs",
        &[
            FollowedIn("the_old_cluster_returns_after_an_empty_one_was_created"),
            FollowedIn("up_creates_no_empty_cluster_by_itself"),
            NeedsK3s,
        ],
    ),
    (
        "safeguards/src/envelope/recording.rs",
        &[NeedsK3s, FollowedIn("a_removal_waits_for_its_snapshot")],
    ),
    (
        "safeguards/src/envelope/review.rs",
        &[
            FollowedIn("a_drop_in_cannot_override_the_plan"),
            FollowedIn("the_plan_names_what_valid_objects_would_do"),
            FollowedIn("up_reverts_no_commit_by_itself"),
        ],
    ),
    ("safeguards/src/phases/bootstrap.rs", &[FollowedIn("run_all_advice")]),
    ("safeguards/src/phases/shared_settings.rs", &[NeedsK3s]),
    (
        "safeguards/src/token/mod.rs",
        &[FollowedIn("the_built_in_node_needs_no_state_on_the_control_node")],
    ),
    (
        "safeguards/src/token/survey.rs",
        &[FollowedIn("ciphertext_is_never_a_value_and_a_token_of_ciphertext_is_rotated")],
    ),
    ("safeguards/src/transaction/comparison.rs", &[NeedsPods]),
    ("safeguards/src/transaction/conditions.rs", &[FollowedIn("a_restart_waits_for_storage")]),
    ("safeguards/src/transaction/drains.rs", &[FollowedIn("the_only_pod_stays_with_its_image")]),
    ("safeguards/src/transaction/judge.rs", &[NeedsPods]),
    ("safeguards/src/transaction/metadata.rs", &[NeedsPods]),
];

/// The daemons create their refusals from the exit code, because they print etcd's own advice.
const DAEMONS: &str = "node/";

/// These create the obstacles to a drain, which end in one refusal of the driver.
const OBSTACLES: [&str; 3] = ["kube/", "/fake/", "/host_paths.rs"];

/// The files that name the exit code in order to define it for a `Problem`.
const DEFINITIONS: [&str; 2] = ["core/src/problem.rs", "core/src/problem/stop.rs"];

const RULES: &str = "safeguards/src/rules/";

/// Returns the text of the Rust files below `directory`, by their paths in it.
pub(super) fn sources(directory: &str) -> BTreeMap<String, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(directory);
    let (mut pending, mut files) = (vec![root.clone()], BTreeMap::new());
    while let Some(path) = pending.pop() {
        pending.extend(fs::read_dir(&path).into_iter().flatten().map(|it| it.unwrap().path()));
        if path.extension().is_some_and(|it| it == "rs") {
            let name = path.strip_prefix(&root).unwrap().display().to_string();
            files.insert(name, fs::read_to_string(&path).unwrap());
        }
    }
    files
}

/// Returns the code of the crates and of the command line, without their tests, and without the rules, whose
/// tests need no cluster.
pub(super) fn product() -> BTreeMap<String, String> {
    let files = sources("crates").into_iter().chain(sources("src"));
    let code = |text: &str| text.split("#[cfg(test)]\nmod tests {").next().unwrap().to_owned();
    files
        .filter(|(file, _)| !file.contains("tests") && !file.starts_with(RULES))
        .map(|(file, text)| (file, code(&text)))
        .collect()
}

#[test]
fn every_refusal_is_followed_or_has_a_reason() {
    let followed = || [OUTAGES, UNFINISHED, MISTAKES, CHOICES].into_iter().flatten();
    let mut unlisted: BTreeSet<_> =
        followed().map(|it| it.source).filter(|file| !file.starts_with(RULES)).collect();
    unlisted.extend(OTHERS.iter().map(|(file, _)| file));
    let mut problems = Vec::new();
    let mut files = product();
    files.retain(|file, _| !OBSTACLES.iter().any(|part| file.contains(part)));
    for (file, code) in &files {
        let creates = |line: &&str| {
            line.contains("ExitCode::Refused") && !line.contains("== ExitCode::Refused")
        };
        let untyped = code.lines().filter(creates).count();
        let mut sites = code.matches("Problem::new(").count();
        if file.starts_with(DAEMONS) {
            sites += untyped;
        } else if untyped > 0 && !DEFINITIONS.contains(&file.as_str()) {
            problems.push(format!("{file} creates a refusal without `Problem::new`"));
        }
        let others = OTHERS.iter().filter(|(it, _)| it == file).map(|(_, all)| all.len());
        let listed = followed().filter(|it| it.source == file).count() + others.sum::<usize>();
        if listed < sites {
            problems.push(format!("{file} has {sites} refusals, of which {listed} are listed"));
        }
        if sites > 0 {
            unlisted.remove(file.as_str());
        }
    }
    problems.extend(unlisted.iter().map(|file| format!("{file} has no refusal")));
    let tests = sources("tests").into_values().collect::<String>();
    for reason in OTHERS.iter().flat_map(|(_, all)| *all) {
        if let FollowedIn(name) = reason {
            problems.extend(
                (!tests.contains(&format!("fn {name}("))).then(|| format!("no test {name}")),
            );
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}
