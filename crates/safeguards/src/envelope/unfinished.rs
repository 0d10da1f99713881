//! Finds the operations that were started and not completed.

use std::fmt;

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::ExitCode;
use k3sup_rs_core::problem::{Check, Problem};
use k3sup_rs_protocol::Read;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_runner::hosts::lock::is_held_by_live_run;

use super::history::{History, OperationRecord, format_time};
use super::records::{exists, path_read};
use super::spec::{Marker, OperationSpec, Resume};
use crate::observe::fence_read;
use crate::phases::servers::describe_fences;
use crate::{NodeLocation, Run};

/// An operation that was started and not completed.
#[derive(Clone, Debug)]
pub(super) struct Unfinished {
    pub(super) spec: &'static OperationSpec,
    pub(super) scope: Option<String>,
    message: String,
    advice: String,
}

impl fmt::Display for Unfinished {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.message, self.advice)
    }
}

impl Unfinished {
    fn new(spec: &'static OperationSpec, command_line: &str, detail: &str) -> Self {
        let changes_release = spec.needs == OperationSpec::UPGRADE.needs;
        let then = if changes_release { ", and update the inventory's version" } else { "" };
        Self {
            spec,
            scope: None,
            message: format!("`{command_line}` is unfinished{detail}"),
            advice: format!("{}{then}", Remedy::run(command_line).to("finish it")),
        }
    }

    pub(super) fn finding(self) -> Problem {
        let (check, value) = if self.spec.command == OperationSpec::ROTATE_CA.command {
            (Check::Certificates, "unfinished rotation")
        } else {
            (Check::Settings, "interrupted")
        };
        Problem::warning(check, value, self.message)
            .advise(self.advice)
            .with_impact("an unfinished operation may have changed only some of the hosts")
    }
}

fn marker_paths(spec: &OperationSpec, host: &HostRun, location: &NodeLocation) -> Vec<String> {
    let path = |marker: &Marker| match marker {
        Marker::Data(path) => {
            host.is_server().then(|| format!("{}/{path}", location.layout.data_dir))
        }
        Marker::Binary(suffix) => Some(format!("{}{suffix}", location.layout.binary)),
    };
    spec.markers.iter().filter_map(path).collect()
}

pub(super) fn reads(host: &HostRun, location: &NodeLocation) -> Vec<Read> {
    let paths = OperationSpec::ALL.iter().flat_map(|spec| marker_paths(spec, host, location));
    let fence = host.is_server().then(|| fence_read(&location.layout.data_dir));
    paths.map(path_read).chain(fence).collect()
}

/// Returns whether `operation` holds the lock, and is not known to have died.
pub(super) fn may_be_running(run: &Run<'_>, operation: &OperationRecord) -> bool {
    operation.exit.is_none()
        && run.hosts.iter().any(|host| is_held_by_live_run(host, &operation.id))
}

/// Returns the unfinished operations according to the fences, the history and the markers.
pub(super) fn find(run: &Run<'_>, history: &History) -> Vec<Unfinished> {
    if let Some((message, remedy)) = describe_fences(run) {
        let advice = remedy.into();
        return vec![Unfinished { spec: OperationSpec::RESTORE, scope: None, message, advice }];
    }
    let mut found: Vec<Unfinished> = Vec::new();
    for operation in history.operations.iter().rev().filter(|it| it.is_unfinished) {
        let OperationRecord { command, command_line, scope, by, .. } = operation;
        let spec = OperationSpec::named(command).filter(|spec| spec.resume != Resume::Fence);
        let is_repeated = found.iter().any(|it| it.spec.command == command && it.scope == *scope);
        let Some(spec) = spec.filter(|_| !is_repeated) else { continue };
        let state = match operation.exit {
            Some(code) if code == ExitCode::Interrupted as u8 => ", and it was interrupted",
            Some(code) if code == ExitCode::Postponed as u8 => ", and it stopped at its deadline",
            Some(_) => ", and it failed",
            None if may_be_running(run, operation) => ", and may still be running it",
            None => "",
        };
        let detail =
            format!(": {by} started it at {}{state}", format_time(operation.started_unix_s));
        found.push(Unfinished {
            scope: scope.clone(),
            ..Unfinished::new(spec, command_line, &detail)
        });
    }
    for spec in OperationSpec::ALL.iter().filter(|spec| !spec.markers.is_empty()) {
        let has_marker = |host: &&HostRun| {
            let location = run.cluster.locations.get(host.name()).into_iter();
            location.flat_map(|it| marker_paths(spec, host, it)).any(|path| exists(host, path))
        };
        let hosts: Vec<&str> = run.hosts.iter().filter(has_marker).map(HostRun::name).collect();
        if !hosts.is_empty() && found.iter().all(|it| it.spec.command != spec.command) {
            found.push(Unfinished::new(spec, spec.command, &format!(" on {}", hosts.join(", "))));
        }
    }
    for unfinished in &mut found {
        unfinished.message = run.context.masker.mask(&unfinished.message);
        unfinished.advice = run.context.masker.mask(&unfinished.advice);
    }
    found
}
