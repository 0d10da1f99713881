//! One step of a sequence. It starts and ends with a healthy cluster.

use std::fmt;
use std::time::{Duration, Instant};

use super::faults::{self, Fault};
use super::hosts::Platform;
use super::invariants::Writers;
use super::operations::{self, Operation};
use super::testbed::Testbed;

/// The first part of a step, in which its fault may cut the power.
const UNSYNCED_PERIOD: Duration = Duration::from_secs(10);

/// A change of the control node.
#[derive(Clone, Copy)]
pub enum ControlSwitch {
    New,
    Stale,
}

/// A fault, an operation, or an operation during a fault. Its text form is, for example,
/// `hung@server2 replace@server1 killed@5 new-control-node`.
#[derive(Default)]
pub struct Step {
    /// The fault and its host, which is empty if the fault has none.
    pub fault: Option<(&'static Fault, String)>,
    /// The operation and its host, likewise.
    pub operation: Option<(&'static Operation, String)>,
    /// The number of lines of output after which the operation is killed.
    pub kill_after: Option<usize>,
    /// Takes effect after the kill if there is one, and otherwise at the start.
    pub switch: Option<ControlSwitch>,
}

impl Step {
    /// Parses steps that commas separate.
    pub fn parse_list(text: &str) -> Vec<Self> {
        text.split(',').map(Self::parse).collect()
    }

    fn parse(text: &str) -> Self {
        let mut step = Self::default();
        for word in text.split_whitespace() {
            let (name, value) = word.split_once('@').unwrap_or((word, ""));
            let fault = faults::available_on(Platform::Pods).find(|it| it.name == name);
            let operation = operations::available_on(Platform::Pods).find(|it| it.name == name);
            match (name, fault, operation) {
                (_, Some(fault), _) => step.fault = Some((fault, value.to_owned())),
                (_, _, Some(operation)) => step.operation = Some((operation, value.to_owned())),
                ("killed", ..) => step.kill_after = Some(value.parse().expect("a number of lines")),
                ("new-control-node", ..) => step.switch = Some(ControlSwitch::New),
                ("stale-control-node", ..) => step.switch = Some(ControlSwitch::Stale),
                _ => panic!("`{name}` is neither a fault nor an operation"),
            }
        }
        step
    }

    /// Runs the step, checks the invariants, and logs one line.
    pub fn run(&self, testbed: &mut Testbed) {
        let started_at = Instant::now();
        testbed.steps.push(self.to_string());
        testbed.transcript.clear();
        let writers = Writers::start(testbed);
        if self.kill_after.is_none() {
            self.switch_control_node(testbed);
        }
        let unfinished = match &self.fault {
            Some((fault, host)) => self.inject_and_repair(testbed, fault, host),
            None => self.start_operation(testbed),
        };
        if let Some(line) = unfinished {
            testbed.ok(&line);
        }
        if let Some((operation, host)) = &self.operation {
            (operation.finish)(testbed, host);
        }
        let mut written = writers.stop();
        // K3s needs a cluster reset for new addresses, which drops the last writes before a power cut.
        let was_reset = testbed.platform == Platform::K3s
            && testbed.transcript.iter().any(|outcome| outcome.line.starts_with("recover"));
        written.retain(|(_, time)| !was_reset || *time > started_at + UNSYNCED_PERIOD);
        if !self.operation.as_ref().is_some_and(|(it, _)| it.discards_writes) {
            testbed.acknowledged.extend(written.into_iter().map(|(key, _)| key));
        }
        testbed.assert_invariants();
        let (label, number, seconds) =
            (&testbed.label, testbed.steps.len(), started_at.elapsed().as_secs_f32());
        eprintln!("[{label}] step {number}: {self}: ok, {seconds:.1} s ({})", timings(testbed));
    }

    /// Returns the command of the operation if that has not succeeded yet.
    fn inject_and_repair(
        &self,
        testbed: &mut Testbed,
        fault: &Fault,
        host: &str,
    ) -> Option<String> {
        (fault.inject)(testbed, host);
        let problem = testbed.diagnose(fault, host);
        let witness = self.witness(testbed, host);
        let unfinished = self.start_operation(testbed);
        if let (Some(witness), None) = (witness, &unfinished) {
            testbed.eventually(|it| {
                it.probe(&witness).map_err(|error| format!("after exit code 0, {error}"))
            });
        }
        if let Some(problem) = &problem {
            testbed.repair_by_hand(fault, host, problem);
        }
        if self.operation.is_some() {
            testbed.run_all_advice(fault, host);
        }
        // After the manual part of its advice, `doctor` may no longer ask for the rest.
        let is_due = self.operation.is_none()
            || (fault.by_hand.is_some() && fault.is_gone.is_some_and(|it| !it(testbed, host)));
        if let Some(problem) = problem.as_ref().filter(|_| is_due) {
            testbed.run_advice(problem);
        }
        if let Some(is_gone) = fault.is_gone {
            let error = || format!("the advice does not repair {}", fault.name);
            testbed.eventually(|testbed| is_gone(testbed, host).ok_or_else(error));
        }
        unfinished
    }

    /// Returns a server that serves despite the fault, and must still do so after the operation.
    fn witness(&self, testbed: &Testbed, faulty_host: &str) -> Option<String> {
        let (_, operated_host) = self.operation.as_ref()?;
        let server =
            testbed.servers.iter().find(|it| *it != faulty_host && *it != operated_host)?;
        testbed.probe(server).is_ok().then(|| server.clone())
    }

    /// Returns the command of the operation if that has failed or was killed.
    fn start_operation(&self, testbed: &mut Testbed) -> Option<String> {
        let (operation, host) = self.operation.as_ref()?;
        (operation.prepare)(testbed, host);
        let line = operation.command.replace("HOST", host);
        let outcome = testbed.run_and_kill(&line, self.kill_after);
        let is_acceptable = matches!(outcome.code, Some(0) | None) || self.fault.is_some();
        assert!(is_acceptable, "[{}] `{line}` failed without a fault", testbed.label);
        if self.kill_after.is_some() {
            self.switch_control_node(testbed);
        }
        (!outcome.is_success()).then_some(line)
    }

    fn switch_control_node(&self, testbed: &mut Testbed) {
        let name = testbed.unique_name();
        match self.switch {
            Some(ControlSwitch::New) => testbed.control.switch_to_new(&name),
            Some(ControlSwitch::Stale) => testbed.control.switch_to_stale(),
            None => {}
        }
    }
}

/// Lists the commands of the step with their seconds, except for those of the backup.
fn timings(testbed: &Testbed) -> String {
    let commands =
        testbed.transcript.iter().filter(|outcome| !outcome.line.starts_with("snapshot"));
    let timings = commands.map(|outcome| {
        let name = outcome.line.split(' ').next().unwrap();
        let timing = format!("{name} {:.1}", outcome.duration.as_secs_f32());
        if outcome.is_success() { timing } else { format!("{timing} {}", outcome.status()) }
    });
    timings.collect::<Vec<_>>().join(", ")
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word =
            |name: &str, host: &str| format!("{name}@{host}").trim_end_matches('@').to_owned();
        let words = [
            self.fault.as_ref().map(|(fault, host)| word(fault.name, host)),
            self.operation.as_ref().map(|(operation, host)| word(operation.name, host)),
            self.kill_after.map(|lines| format!("killed@{lines}")),
            self.switch.map(|switch| match switch {
                ControlSwitch::New => "new-control-node".to_owned(),
                ControlSwitch::Stale => "stale-control-node".to_owned(),
            }),
        ];
        f.write_str(&words.into_iter().flatten().collect::<Vec<_>>().join(" "))
    }
}
