//! Fails each read of each command that restarts nodes, in turn.

use super::disruptions::commands;
use super::transactions::serving;
use super::*;
use crate::fake::{INJECTED, crash_points};

/// The starts of the reads that a command may do without, and why.
const DISPENSABLE: &[(&str, &str)] = &[
    ("Kubernetes PodChange", "it only shortens a wait"),
    ("Kubernetes /readyz", "without an answer, a failed check is reported instead of refused"),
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
            reads.retain(|read| DISPENSABLE.iter().all(|(start, _)| !read.starts_with(start)));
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
