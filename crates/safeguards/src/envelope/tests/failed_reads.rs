//! Fails each read of each command that restarts nodes, in turn.

use super::disruptions::commands;
use super::transactions::serving;
use super::*;
use crate::fake::{INJECTED, crash_points};

/// The reads that a command may do without: the first only shortens a wait, and without an answer to the
/// second a failed check is reported instead of refused.
const DISPENSABLE: [&str; 2] = ["Kubernetes PodChange", "Kubernetes /readyz"];

/// The ends of the reads that travel with a batch, for tasks and checks that these clusters may skip.
const READ_AHEAD: [&str; 17] = [
    "Details ",
    "Glob ",
    "/conf.d/k3s",
    "/copied-images",
    "/k3sup-helper",
    "/k3sup-images",
    "/k3sup-needs-data.conf",
    "/k3sup-previous",
    "/k3sup-restic",
    "/k3sup-resume.service",
    "/k3sup-volumes",
    "/k3sup-volumes.service",
    "/keepalived.conf",
    "/node-args.json",
    "/registries.yaml",
    "/server-addresses",
    "/server/token",
];

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_failed_read_stops_the_command_or_is_reported() {
    let mut silent = Vec::new();
    for distribution in DISTRIBUTIONS {
        let cluster = serving(distribution, &["s1", "a1"]);
        cluster.world().application.as_mut().unwrap().ready_on = vec!["s1".into(), "a1".into()];
        for (offset, command) in (0..).zip(commands(distribution)) {
            let mut healthy = cluster.before(command);
            healthy.world().reads.clear();
            assert!(healthy.completes(command), "{:#?}", healthy.screen.warnings);
            let mut reads = Vec::from_iter(healthy.world().reads.clone());
            reads.retain(|read| !DISPENSABLE.contains(&read.as_str()));
            reads.retain(|read| READ_AHEAD.iter().all(|end| !read.ends_with(end)));
            // A simulated built-in server does not say that its API works, so the commands count as repairs.
            reads.retain(|read| {
                distribution == Distribution::K3s || read != "Kubernetes Applications"
            });
            assert!(reads.len() > 20, "{reads:?}");
            // A sample of each command has other reads than that of the one before.
            reads.rotate_left(offset);
            for index in crash_points(0..u32::try_from(reads.len()).unwrap()) {
                let (mut project, read) = (cluster.before(command), &reads[index as usize]);
                project.world().failing_read = Some(read.clone());
                if project.completes(command) && !project.has_warning(INJECTED) {
                    silent.push(format!("{distribution:?}, {command:?}: {read}"));
                }
            }
        }
    }
    assert!(silent.is_empty(), "{}", silent.join("\n"));
}
