//! A table of faults that `doctor` must name and its advice must repair, and a generator that mixes
//! them with operations. docs/internals/testing.md describes how to run both.

mod advice;
mod application;
mod control_node;
mod faults;
mod generator;
mod hosts;
mod invariants;
mod operations;
mod settings;
mod step;
mod testbed;

use std::time::Instant;

use self::faults::Fault;
use self::generator::Generator;
use self::hosts::{Machines, Platform};
use self::settings::Settings;
use self::step::Step;
use self::testbed::Testbed;
use crate::fleet::Fleet;

/// Runs `test` in a new thread, which may enter a network namespace. Returns whether it passed.
fn passes(test: impl FnOnce() + Send) -> bool {
    std::thread::scope(|scope| scope.spawn(test).join().is_ok())
}

/// Injects each fault once. After a failure, the remaining faults get a new cluster.
fn run_table(settings: &Settings, faults: impl IntoIterator<Item = &'static Fault>) {
    let steps = Generator::new(settings, settings.seed).table(faults);
    assert!(!steps.is_empty(), "no fault is selected");
    let (mut remaining, mut failed) = (steps.iter(), Vec::new());
    while remaining.len() > 0 {
        let mut current = None;
        let has_passed = passes(|| {
            let mut testbed = Testbed::create(settings, "table");
            for step in remaining.by_ref() {
                current = Some(step);
                step.run(&mut testbed);
            }
        });
        if !has_passed {
            failed.push(current.expect("a new cluster is healthy").to_string());
        }
    }
    assert!(failed.is_empty(), "{} of {} faults failed: {failed:#?}", failed.len(), steps.len());
}

/// Runs steps on a new cluster, and makes a bundle after each.
fn run_sequence(settings: &Settings, label: &str, steps: impl IntoIterator<Item = Step>) {
    let mut testbed = Testbed::create(settings, label);
    testbed.start_backups();
    for step in steps {
        step.run(&mut testbed);
    }
}

/// Injects the quick faults of Kubernetes into the running cluster of another test, which has one
/// server and the application `web`.
pub fn doctor_names_the_quick_faults_of_kubernetes(fleet: Fleet) {
    let settings = Settings { servers: 1, agents: 0, ..Settings::new(Platform::Pods) };
    let quick = faults::KUBERNETES.iter().filter(|fault| !fault.is_slow);
    assert!(passes(|| {
        let mut testbed =
            Testbed::new(&settings, "table", Box::new(Machines::enter(fleet, Platform::Pods)));
        testbed.start_application();
        for step in Generator::new(&settings, settings.seed).table(quick) {
            step.run(&mut testbed);
        }
    }));
}

/// Injects all faults of Kubernetes into a new cluster.
pub fn doctor_names_all_faults_of_kubernetes() {
    run_table(&Settings::new(Platform::Pods), faults::KUBERNETES);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn lab_faults_of_services_are_named_and_repaired() {
    run_table(&Settings::new(Platform::Lab), faults::SERVICES);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn lab_faults_of_files_are_named_and_repaired() {
    run_table(&Settings::new(Platform::Lab), faults::FILES.iter().filter(|fault| !fault.is_slow));
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn lab_faults_of_the_cluster_are_named_and_repaired() {
    run_table(&Settings::new(Platform::Lab), faults::CLUSTER);
}

#[test]
#[ignore = "needs root and systemd-nspawn: run `cargo xtask test`"]
fn faults_of_machines_are_named_and_repaired() {
    run_table(&Settings::new(Platform::Machines), faults::MACHINES);
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn lab_cluster_survives_a_fixed_sequence() {
    let steps = "up new-control-node, token-rotate killed@2, stopped@server2 restart-one@server1, \
        stopped@server1 token-rotate, \
        edit-setting@server3 stale-control-node, mistake-unknown-key@agent1, \
        power-cut@server1 replace@server1, restore killed@5, edit-agent-token, token-wrong@agent1";
    run_sequence(&Settings::new(Platform::Lab), "fixed", Step::parse_list(steps));
}

/// The entry point of `cargo xtask chaos --table`.
#[test]
#[ignore = "slow: run `cargo xtask chaos --table`"]
fn soak_table() {
    let settings = Settings::from_environment();
    run_table(&settings, faults::available_on(settings.platform));
}

/// The entry point of `cargo xtask chaos`.
#[test]
#[ignore = "slow: run `cargo xtask chaos`"]
fn soak_sequences() {
    let settings = &Settings::from_environment();
    if let Some(steps) = &settings.replay {
        return assert!(passes(|| run_sequence(settings, "replay", Step::parse_list(steps))));
    }
    let started_at = Instant::now();
    let run = |seed| {
        let steps = Generator::new(settings, seed).take(settings.steps);
        let steps = steps.take_while(|_| started_at.elapsed() < settings.duration);
        run_sequence(settings, &format!("seed {seed}"), steps);
    };
    let failed: Vec<u64> = std::thread::scope(|scope| {
        let seeds = (settings.seed..).take(settings.jobs);
        let jobs: Vec<_> = seeds.map(|seed| (seed, scope.spawn(move || run(seed)))).collect();
        jobs.into_iter().filter_map(|(seed, job)| job.join().is_err().then_some(seed)).collect()
    });
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}
