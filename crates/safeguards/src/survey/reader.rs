//! Gives an inspection the results that are known, and collects the reads that it still needs.

use std::path::Path;

use k3sup_rs_ansible::modules::HostState;
use k3sup_rs_core::fs::mounts::Mounts;
use k3sup_rs_core::observed::{Observed, ReadError};
use k3sup_rs_protocol::{CommandSpec, HostError, Output, Read, ReadResult, ServiceFacts};

/// The size of the largest file that is inspected.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The same for the mount table, which has several lines for each pod.
const MOUNTS_BYTES_MAX: u64 = 16 << 20;

/// The time after which a command's result counts as unknown.
const COMMAND_TIMEOUT_MS: u64 = 10_000;

/// The same for a script, which may query a package manager.
const SCRIPT_TIMEOUT_MS: u64 = 60_000;

/// One host's results. Each method returns `None` for a read that is outstanding or has failed.
pub(crate) struct Reader<'a> {
    state: &'a HostState,
    /// The outstanding reads.
    wanted: Vec<Read>,
    /// The messages of the failed reads.
    pub(crate) errors: Vec<String>,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(state: &'a HostState) -> Self {
        Self { state, wanted: Vec::new(), errors: Vec::new() }
    }

    /// Returns the outstanding reads.
    pub(crate) fn into_wanted(self) -> Vec<Read> {
        self.wanted
    }

    /// Returns the result of a read whose failure is a finding of its own.
    pub(crate) fn outcome(&mut self, read: Read) -> Option<&'a Result<ReadResult, HostError>> {
        let answer = self.state.answer(&read);
        if answer.is_none() && !self.wanted.contains(&read) {
            self.wanted.push(read);
        }
        answer
    }

    pub(crate) fn get(&mut self, read: Read) -> Option<&'a ReadResult> {
        let outcome = self.outcome(read)?;
        if let Err(error) = outcome
            && !self.errors.contains(&error.message)
        {
            self.errors.push(error.message.clone());
        }
        outcome.as_ref().ok()
    }

    /// Returns the messages of the failed reads of files at or below one of `roots`.
    pub(crate) fn errors_below(&self, roots: &[String]) -> Vec<String> {
        let is_below = |read: &Read| match read {
            Read::File { path, .. } | Read::Directory { path } => {
                roots.iter().any(|root| Path::new(path).starts_with(root))
            }
            _ => false,
        };
        let reads = self.state.reads().into_iter().filter(is_below);
        reads
            .filter_map(|read| Some(self.state.answer(&read)?.as_ref().err()?.message.clone()))
            .collect()
    }

    pub(crate) fn text(&mut self, path: &str) -> Option<String> {
        match self.get(Read::File { path: path.to_owned(), bytes_max: FILE_BYTES_MAX })? {
            ReadResult::File(Some(bytes)) => Some(String::from_utf8_lossy(bytes).into_owned()),
            _ => None,
        }
    }

    pub(crate) fn mounts(&mut self) -> Observed<Mounts> {
        let table = Read::File { path: "/proc/mounts".to_owned(), bytes_max: MOUNTS_BYTES_MAX };
        match self.get(table) {
            Some(ReadResult::File(Some(table))) => Mounts::parse(table),
            _ => Mounts::parse(b""),
        }
    }

    /// Returns what `result` has found, or notes why that is unknown.
    pub(crate) fn noted<T>(&mut self, result: Result<Option<T>, ReadError>) -> Option<T> {
        result.unwrap_or_else(|error| {
            let message = error.to_string();
            if !self.errors.contains(&message) {
                self.errors.push(message);
            }
            None
        })
    }

    /// Returns the paths in `directory` that have one of `suffixes`.
    pub(crate) fn files_in(&mut self, directory: &str, suffixes: &[&str]) -> Vec<String> {
        let read = Read::Directory { path: directory.to_owned() };
        let Some(ReadResult::Names(Some(names))) = self.get(read) else { return Vec::new() };
        let names = names.iter().filter(|name| suffixes.iter().any(|it| name.ends_with(it)));
        names.map(|name| format!("{directory}/{name}")).collect()
    }

    pub(crate) fn service(&mut self, name: &str) -> Option<&'a ServiceFacts> {
        match self.get(Read::Service { name: name.to_owned() })? {
            ReadResult::Service(facts) => Some(facts),
            _ => None,
        }
    }

    /// Returns the main process of `service` if it is suspended.
    pub(crate) fn frozen_pid(&mut self, service: &str) -> Option<u32> {
        let pid = self.service(service)?.pid?;
        let status = self.text(&format!("/proc/{pid}/status")).unwrap_or_default();
        let events = format!("/sys/fs/cgroup/system.slice/{service}.service/cgroup.events");
        let events = self.text(&events).unwrap_or_default();
        (status.contains("State:\tT") || events.contains("frozen 1")).then_some(pid)
    }

    /// Returns the total and free inodes of the file system that holds `path`.
    pub(crate) fn inodes(&mut self, path: &str) -> Option<(u64, u64)> {
        let output = self.output(&["stat", "-f", "-c", "%c %d", path])?;
        let (total, free) = std::str::from_utf8(&output.stdout).ok()?.trim().split_once(' ')?;
        total.parse().ok().zip(free.parse().ok())
    }

    /// Returns the reason that a command fails.
    pub(crate) fn failure_of(&mut self, argv: &[&str]) -> Option<String> {
        let output = self.output(argv).filter(|output| output.status != 0)?;
        let errors = String::from_utf8_lossy(&output.stderr);
        let line = errors.lines().find(|line| !line.starts_with("[NOTICE]"));
        let status = format!("`{}` exits with {}", argv.join(" "), output.status);
        Some(line.map_or_else(|| status.clone(), |line| format!("{status}: {line:.200}")))
    }

    /// Returns what a shell script prints until it ends or times out.
    pub(crate) fn script(&mut self, script: &str, arguments: &[&str]) -> Option<String> {
        let command = [&["sh", "-c", script, "sh"], arguments].concat();
        Some(String::from_utf8_lossy(&self.run(&command, SCRIPT_TIMEOUT_MS)?.stdout).into_owned())
    }

    fn run(&mut self, command: &[&str], timeout_ms: u64) -> Option<&'a Output> {
        // The shell reports a program that cannot be started with an exit status, too.
        let shell = ["sh", "-c", "PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin; exec \"$@\"", "sh"];
        let argv = shell.iter().chain(command).map(|word| (*word).to_owned()).collect();
        let spec = CommandSpec { argv, timeout_ms, ..CommandSpec::default() };
        let ReadResult::Output(output) = self.get(Read::Command(spec))? else { return None };
        Some(output)
    }

    fn output(&mut self, command: &[&str]) -> Option<&'a Output> {
        let output = self.run(command, COMMAND_TIMEOUT_MS)?;
        if output.timed_out {
            self.errors.push(format!("`{}` did not end in time", command.join(" ")));
            return None;
        }
        Some(output)
    }
}
