//! Fails each read of each operation in turn. The operation must fail, say what it does not know, or read again.
//!
//! The batches of playbooks and safeguards are left to the tests on simulated hosts, which are much faster.

mod cases;
mod proxy;

use std::collections::BTreeSet;
use std::process::Output;

use k3sup_rs_safeguards::envelope::OperationSpec;
use regex::Regex;

use self::cases::Setup;
use self::proxy::{INJECTED, Proxy, ReadId, SeenRead, without_numbers};
use crate::support::scenarios::Report;
use crate::support::seed::Random;
use crate::support::{Lab, shown};

/// The most reads that an operation sends at once. A session with a longer batch is a playbook's or the safeguards'.
const OWN_BATCH_MAX: usize = 7;

/// A sample has one of this many reads.
const SAMPLE_STEP: usize = 4;

/// The reads that may fail in silence.
const OPTIONAL: [&str; 2] = [
    // The holder only serves to take over a dead run's lock. The host refuses any other.
    "File /run/k3sup-rs/lock",
    // It only shows progress. Another session has the result.
    "File /var/lib/k3sup-volumes/progress",
];

/// So may those of a restore's session with this read, because the control node then lists the repository itself.
const HAS_RESTIC: &str = "Path /usr/local/bin/k3sup-restic";

/// One run of a command.
struct Run {
    output: Output,
    reads: Vec<SeenRead>,
}

impl Run {
    /// Returns whether the command has succeeded, or its check has found work.
    fn has_passed(&self) -> bool {
        matches!(self.output.status.code(), Some(0 | 7))
    }

    fn count(&self, name: &str) -> usize {
        self.reads.iter().filter(|seen| seen.id.name == name).count()
    }

    /// Returns the lines that express a doubt.
    fn doubts(&self) -> BTreeSet<String> {
        let doubt = Regex::new(&format!("warning:|note:|unknown|{INJECTED}")).unwrap();
        shown(&self.output)
            .lines()
            .filter(|line| doubt.is_match(line))
            .map(without_numbers)
            .collect()
    }

    /// Returns the reads that the operation has sent itself.
    fn own_reads(&self) -> impl Iterator<Item = &ReadId> {
        let batches = self.reads.iter().filter(|seen| seen.batch_length > OWN_BATCH_MAX);
        let others: BTreeSet<usize> = batches.map(|seen| seen.session).collect();
        self.reads.iter().filter(move |seen| !others.contains(&seen.session)).map(|seen| &seen.id)
    }

    /// Returns whether this run has gone on as if `fault` had not failed.
    fn ignores(&self, fault: &ReadId, healthy: &Self) -> bool {
        let was_sent = self.reads.iter().any(|seen| seen.id == *fault);
        let is_reported = !self.doubts().is_subset(&healthy.doubts());
        let is_repeated = self.count(&fault.name) > healthy.count(&fault.name);
        was_sent && self.has_passed() && !is_reported && !is_repeated
    }
}

/// A command line on a lab.
struct Trial<'a> {
    lab: &'a Lab,
    proxy: &'a Proxy,
    line: String,
}

impl Trial<'_> {
    fn run(&self, fault: Option<&ReadId>) -> Run {
        let mut command = self.lab.command(self.line.split(' '));
        command.args(["-i", self.lab.inventory_path(), "-e", &self.proxy.variables]);
        let has_no_question = ["snapshot save", "snapshot push", "volume backup"];
        command.args(
            has_no_question.iter().all(|start| !self.line.starts_with(start)).then_some("--yes"),
        );
        let (output, reads) = self.proxy.record(fault, || command.output().unwrap());
        assert_ne!(output.status.code(), Some(101), "{fault:?}: {}", shown(&output));
        Run { output, reads }
    }

    fn may_ignore(&self, fault: &ReadId, healthy: &Run) -> bool {
        let listings = healthy.reads.iter().filter(|seen| seen.id.name == HAS_RESTIC);
        let listings: BTreeSet<usize> = listings.map(|seen| seen.session).collect();
        let is_listing =
            healthy.reads.iter().any(|seen| seen.id == *fault && listings.contains(&seen.session));
        OPTIONAL.contains(&fault.name.as_str())
            || (is_listing && self.line.starts_with("restore latest"))
    }

    /// Runs the command once for every `step`-th of its reads, from a random one on.
    fn fail_reads(&self, prepare: fn(&Lab), step: usize, random: &mut Random) {
        let is_check = self.line.ends_with("--check");
        prepare(self.lab);
        let healthy = self.run(None);
        assert!(healthy.has_passed(), "{}: {}", self.line, shown(&healthy.output));
        let (first, mut ignored) =
            (usize::try_from(random.below(step as u64)).unwrap(), Vec::new());
        for fault in healthy.own_reads().skip(first).step_by(step) {
            if !is_check {
                prepare(self.lab);
            }
            let run = self.run(Some(fault));
            if run.ignores(fault, &healthy) && !self.may_ignore(fault, &healthy) {
                ignored.push(format!("{fault:?}: {}", shown(&run.output)));
            }
            // The same command or `up` finishes what the failure has left.
            if !is_check && !run.has_passed() && !self.run(None).has_passed() {
                self.lab.up(&[]);
            }
        }
        assert!(
            ignored.is_empty(),
            "`{}` ignores these failures:\n{}",
            self.line,
            ignored.join("\n")
        );
    }
}

fn fail_each_read(setup: Setup) {
    let is_exhaustive = std::env::var_os("K3SUP_TEST_EXHAUSTIVE").is_some();
    let step = if is_exhaustive { 1 } else { SAMPLE_STEP };
    // With Kubernetes, all reads of the slow commands would take hours.
    let slow_step = if setup == Setup::Store { step } else { SAMPLE_STEP };
    let (lab, mut random, mut report) = (setup.start(), Random::new(), Report::default());
    let proxy = Proxy::start(&lab);
    for spec in OperationSpec::ALL {
        let case = cases::case(spec.command);
        let mut fail_reads = |option: &str, step| {
            let trial = Trial { lab: &lab, proxy: &proxy, line: format!("{}{option}", case.line) };
            trial.fail_reads(case.prepare, step, &mut random);
        };
        if case.setups.contains(&setup) {
            report.run(spec.command, || {
                fail_reads(if case.is_slow { " --check" } else { "" }, step);
                if case.is_slow && is_exhaustive {
                    fail_reads("", slow_step);
                }
                (case.clean_up)(&lab);
            });
        }
    }
    report.assert_passed();
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn no_command_ignores_a_failed_read() {
    fail_each_read(Setup::Store);
}

#[test]
#[ignore = "needs Kubernetes and restic: run `cargo xtask test --soak`"]
fn soak_no_command_ignores_a_failed_read_with_kubernetes() {
    fail_each_read(Setup::Kubernetes);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test --soak`"]
fn soak_no_command_ignores_a_failed_read_on_k3s() {
    fail_each_read(Setup::K3s);
}
