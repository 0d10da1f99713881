//! Runs a program under GNU time.

use std::process::{Command, Stdio};
use std::time::Instant;

use serde_json::Value as Json;

use crate::support::shown;

/// What one run has cost. CPU and memory are those on the control node.
#[derive(Clone, Copy, Default)]
pub struct Cost {
    pub seconds: f64,
    pub cpu_seconds: f64,
    pub peak_mib: f64,
    /// The requests to hosts, as the JSON events report them, or those to the API server.
    pub requests: u64,
}

impl Cost {
    /// Runs `command`, which must succeed.
    #[track_caller]
    pub fn of(command: &Command) -> Self {
        let report = tempfile::NamedTempFile::new().expect("a file");
        let mut timed = Command::new("time");
        timed.args(["--format=%U %S %M", "--output"]).arg(report.path());
        timed.arg(command.get_program()).args(command.get_args()).stdin(Stdio::null());
        timed.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        timed.current_dir(command.get_current_dir().unwrap_or(".".as_ref()));
        let started_at = Instant::now();
        let output = timed.output().expect("GNU time");
        let seconds = started_at.elapsed().as_secs_f64();
        assert!(output.status.success(), "{command:?}: {}", shown(&output));
        let report = std::fs::read_to_string(report.path()).expect("a report");
        let numbers = report.split_whitespace().map(|word| word.parse().expect("a number"));
        let numbers: Vec<f64> = numbers.collect();
        Self {
            seconds,
            cpu_seconds: numbers[0] + numbers[1],
            peak_mib: numbers[2] / 1024.0,
            requests: round_trips(&String::from_utf8_lossy(&output.stdout)),
        }
    }
}

fn round_trips(events: &str) -> u64 {
    let recaps = events.lines().filter(|line| line.contains("\"round_trips\""));
    let recaps: Vec<Json> = recaps.filter_map(|line| serde_json::from_str(line).ok()).collect();
    let hosts = recaps.iter().filter_map(|recap| recap["hosts"].as_array()).flatten();
    hosts.filter_map(|host| host["round_trips"].as_u64()).sum()
}
