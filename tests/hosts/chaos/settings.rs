//! The parameters of a run. `cargo xtask chaos` passes its options as `K3SUP_CHAOS_*` variables.

use std::assert_matches;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use super::hosts::Platform;
use super::{faults, operations};
use crate::support::BINARY;

pub struct Settings {
    pub platform: Platform,
    pub servers: usize,
    pub agents: usize,
    /// The program under test.
    pub program: PathBuf,
    /// The seed of the first job. The others count up from it.
    pub seed: u64,
    /// The number of clusters that run in parallel.
    pub jobs: usize,
    /// The number of steps of each job.
    pub steps: usize,
    /// The time after which no further step starts.
    pub duration: Duration,
    /// The time that the cluster gets to reach an expected state.
    pub timeout: Duration,
    /// The names of the faults and operations to use. Empty selects all.
    pub only: Vec<String>,
    /// The names of the faults and operations to leave out.
    pub skip: Vec<String>,
    /// Steps to run instead of generated ones.
    pub replay: Option<String>,
}

impl Settings {
    pub fn new(platform: Platform) -> Self {
        Self {
            platform,
            servers: 3,
            agents: 1,
            program: variable("PROGRAM").unwrap_or_else(|| BINARY.into()),
            seed: 1,
            jobs: 1,
            steps: 100,
            duration: Duration::MAX,
            timeout: Duration::from_secs(variable("TIMEOUT").unwrap_or(300)),
            only: Vec::new(),
            skip: Vec::new(),
            replay: None,
        }
    }

    pub fn from_environment() -> Self {
        let defaults = Self::new(variable("ON").unwrap_or(Platform::Lab));
        let duration = variable("HOURS").map(|hours: f64| Duration::from_secs_f64(hours * 3600.0));
        let steps = if duration.is_some() { usize::MAX } else { defaults.steps };
        let servers = variable("SERVERS").unwrap_or(defaults.servers);
        assert_matches!(servers, 1 | 3, "the number of servers must be 1 or 3");
        Self {
            servers,
            seed: variable("SEED").unwrap_or_else(|| rand::random::<u32>().into()),
            jobs: variable("JOBS").unwrap_or(defaults.jobs),
            steps: variable("STEPS").unwrap_or(steps),
            duration: duration.unwrap_or(defaults.duration),
            only: kinds("ONLY"),
            skip: kinds("SKIP"),
            replay: variable("REPLAY"),
            ..defaults
        }
    }

    /// Returns whether the fault or operation `name` takes part.
    pub fn selects(&self, name: &str) -> bool {
        let is_in = |names: &[String]| names.iter().any(|listed| listed == name);
        (self.only.is_empty() || is_in(&self.only)) && !is_in(&self.skip)
    }

    pub fn server_names(&self) -> Vec<String> {
        (1..=self.servers).map(|number| format!("server{number}")).collect()
    }

    pub fn agent_names(&self) -> Vec<String> {
        (1..=self.agents).map(|number| format!("agent{number}")).collect()
    }

    pub fn node_names(&self) -> Vec<String> {
        [self.server_names(), self.agent_names()].concat()
    }
}

fn variable<T: FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(format!("K3SUP_CHAOS_{name}")).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("K3SUP_CHAOS_{name} cannot be `{text}`")))
}

/// Reads a comma-separated list of faults and operations.
fn kinds(name: &str) -> Vec<String> {
    let faults = faults::available_on(Platform::Pods).map(|fault| fault.name);
    let operations = operations::available_on(Platform::Pods).map(|operation| operation.name);
    let known: Vec<&str> = faults.chain(operations).collect();
    let list: String = variable(name).unwrap_or_default();
    let kinds: Vec<String> = list.split_terminator(',').map(str::to_owned).collect();
    for kind in &kinds {
        assert!(known.contains(&kind.as_str()), "`{kind}` is not one of {}", known.join(", "));
    }
    kinds
}
