//! Runs the program under test, as one of several control nodes.

use std::fmt;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::advice;
use super::testbed::Testbed;

/// The exit code of a run that finds the cluster locked.
const LOCKED: i32 = 8;

/// The commands that have no `--yes`.
const WITHOUT_CONFIRMATION: &[&str] = &[
    "doctor",
    "status",
    "nodes",
    "logs",
    "snapshot",
    "lab",
    "kubeconfig",
    "certificate check",
    "token show",
];

/// The number of lines of each output stream that a failure prints.
const REPORTED_LINES: usize = 25;

pub struct ControlNode {
    pub program: PathBuf,
    /// The name of the home directory, which holds all state.
    home: String,
    /// The home directory of the previous control node.
    previous_home: String,
}

impl ControlNode {
    pub fn new(program: &Path) -> Self {
        Self { program: program.to_owned(), home: "home".into(), previous_home: "spare".into() }
    }

    /// Continues on a control node without any state.
    pub fn switch_to_new(&mut self, name: &str) {
        self.previous_home = std::mem::replace(&mut self.home, format!("home-{name}"));
    }

    /// Continues on the previous control node, which has missed everything since the last switch.
    pub fn switch_to_stale(&mut self) {
        std::mem::swap(&mut self.home, &mut self.previous_home);
    }

    /// Returns a command that knows nothing outside `directory`.
    pub fn command(&self, directory: &Path) -> Command {
        let home = directory.join(&self.home);
        fs::create_dir_all(&home).unwrap();
        let mut command = Command::new(&self.program);
        command.current_dir(directory).stdin(Stdio::null()).env_clear();
        command.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").env("NO_COLOR", "1");
        command.env("HOME", home).env("K3SUP_LAB_DIR", directory.join("labs"));
        command
    }
}

/// The result of a command.
#[derive(Clone)]
pub struct Outcome {
    pub line: String,
    /// The exit code, or `None` if the command was killed.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
    pub duration: Duration,
}

impl Outcome {
    pub fn is_success(&self) -> bool {
        self.code == Some(0)
    }

    pub fn status(&self) -> String {
        self.code.map_or("killed".to_owned(), |code| format!("exit {code}"))
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "$ k3sup-rs {} ({}, {:.1?})", self.line, self.status(), self.duration)?;
        let stdout = match advice::parse_problems(&self.stdout) {
            Some(problems) => {
                problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
            }
            None => self.stdout.clone(),
        };
        for text in [&stdout, &self.stderr] {
            for line in text.lines().skip(text.lines().count().saturating_sub(REPORTED_LINES)) {
                write!(f, "\n    {line}")?;
            }
        }
        Ok(())
    }
}

impl Testbed {
    /// Runs a command on the inventory. Waits for the lock that a killed command may still hold.
    pub fn run(&mut self, line: &str) -> Outcome {
        self.eventually(|testbed| match testbed.run_and_kill(line, None) {
            Outcome { code: Some(LOCKED), .. } => Err("the cluster stays locked".to_owned()),
            outcome => Ok(outcome),
        })
    }

    /// Runs a command that must succeed, and returns standard output.
    #[track_caller]
    pub fn ok(&mut self, line: &str) -> String {
        let outcome = self.run(line);
        assert!(outcome.is_success(), "[{}] `{line}` failed", self.label);
        outcome.stdout
    }

    /// Runs a command, and kills it once it has printed `max_lines` lines.
    pub fn run_and_kill(&mut self, line: &str, max_lines: Option<usize>) -> Outcome {
        let inventory = k3sup_rs_core::yaml::to_text(&self.inventory).unwrap();
        fs::write(self.directory.join("inventory.yaml"), inventory).unwrap();
        let [stdout, stderr] = ["stdout", "stderr"].map(|name| self.directory.join(name));
        let read = |file: &Path| String::from_utf8_lossy(&fs::read(file).unwrap()).into_owned();
        let mut command = self.control.command(&self.directory);
        command.stdout(File::create(&stdout).unwrap()).stderr(File::create(&stderr).unwrap());
        let mut child = command.args(arguments(line)).spawn().unwrap();

        let (started_at, limit) = (Instant::now(), self.timeout * 6);
        let mut is_killed = false;
        while !is_killed && child.try_wait().unwrap().is_none() {
            std::thread::sleep(Duration::from_millis(20));
            self.hosts.finish_reboots();
            is_killed = max_lines.is_some_and(|max| read(&stdout).lines().count() >= max);
            if is_killed || started_at.elapsed() > limit {
                child.kill().unwrap();
            }
        }
        let outcome = Outcome {
            line: line.to_owned(),
            code: child.wait().unwrap().code(),
            stdout: read(&stdout),
            stderr: read(&stderr),
            duration: started_at.elapsed(),
        };
        self.transcript.push(outcome.clone());
        let has_ended = outcome.code.is_some() && !outcome.stderr.contains("panicked at");
        assert!(has_ended || is_killed, "[{}] `{line}` hung or crashed", self.label);
        outcome
    }
}

/// Splits a command line, and adds the flags that an unattended run needs.
fn arguments(line: &str) -> Vec<String> {
    let mut words = shell_words::split(line).unwrap();
    let asks = !WITHOUT_CONFIRMATION.iter().any(|command| line.starts_with(command));
    // All hosts share one disk with other tests, so the disk latency check is meaningless.
    let checks_the_disk = matches!(words[0].as_str(), "up" | "replace");
    for (flag, is_needed) in [("--yes", asks), ("--force", checks_the_disk)] {
        if is_needed && !words.iter().any(|word| word == flag) {
            words.push(flag.to_owned());
        }
    }
    words
}
