//! The initial observation of hosts: every read that can be determined in advance, in one request
//! per host.

use k3sup_rs_ansible::plan;
use k3sup_rs_ansible::playbook::program::{PlayProgram, TaskStep};
use k3sup_rs_ansible::playbook::{Playbook, VarLayer};
use k3sup_rs_protocol::Read;
use k3sup_rs_ssh::RemoteError;

use crate::event::{Event, Status, TaskResult};
use crate::execution::items::loop_iterations;
use crate::hooks::Hooks;
use crate::inspect::has_connection;
use crate::run::Run;
use crate::variables::vars::{PlayVars, VarScope};

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Returns, for each host, the reads of the tasks of `playbook` that are known in advance.
    pub fn task_reads(&self, playbook: &Playbook) -> Vec<Vec<Read>> {
        let programs: Vec<(Vec<usize>, PlayProgram, PlayVars)> = playbook
            .plays
            .iter()
            .filter_map(|play| {
                let host_indices = self.active_hosts(&self.hosts_of(play).ok()?);
                let vars = self.play_vars(play, &host_indices).ok()?;
                Some((host_indices, PlayProgram::ahead(play), vars))
            })
            .collect();
        let mut planned_reads: Vec<Vec<Read>> = self.hosts.iter().map(|_| Vec::new()).collect();
        for (host_indices, program, vars) in &programs {
            let scope = self.scope(vars);
            for &location in host_indices {
                let host = self.hosts.get(location).filter(|host| host.connect_error.is_none());
                let Some((host, planned_reads)) = host.zip(planned_reads.get_mut(location)) else {
                    continue;
                };
                for step in program.tasks().filter(|step| self.is_tagged(step)) {
                    planned_reads.extend(self.reads_of(&scope, host, step));
                }
            }
        }
        planned_reads
    }

    /// Returns the reads for `step`, as far as its arguments are known. Arguments that cannot be
    /// rendered yet are omitted (`partial` is `true`).
    fn reads_of(
        &self,
        scope: &VarScope<'_>,
        host: &super::host::HostRun,
        step: &TaskStep,
    ) -> Vec<Read> {
        if step.inherited.delegate_to.is_some() || step.inherited.connection.is_some() {
            return Vec::new();
        }
        let engine = &self.context.engine;
        let vars = scope.step(host, step, &VarLayer::new(), VarLayer::new()).speculative();
        let Ok(iterations) = loop_iterations(&self.context, step, &vars) else { return Vec::new() };
        let mut reads = Vec::new();
        for iteration in iterations {
            let vars = scope.step(host, step, &VarLayer::new(), iteration.vars).speculative();
            if matches!(plan::conditions(engine, &step.inherited.when, &vars), Ok(Some(_))) {
                continue;
            }
            let module = step.task.module;
            let input = plan::prepare(engine, module, &step.task.args, &[], &vars, true);
            if let Ok(mut input) = input {
                H::complete_input(self, host, step, &mut input);
                reads.extend((module.observe)(&input.args));
            }
        }
        reads
    }

    /// Performs each host's `reads`, on all hosts concurrently.
    pub async fn read_all(&mut self, reads: Vec<Vec<Read>>) {
        let context = &self.context;
        let tasks = self.hosts.iter_mut().zip(reads).filter(|(host, reads)| {
            !(host.is_out
                || host.connect_error.is_some()
                || (host.connects_lazily && reads.is_empty()))
        });
        let tasks = tasks.map(async |(host, reads)| {
            let user = host.observing_user();
            let result = host.read(context, user.as_deref(), reads).await;
            (host, result)
        });
        for (host, result) in context.for_all_hosts(tasks).await {
            match result {
                Ok(()) => {}
                // An earlier play may create the machine, or a task may wait for it.
                Err(error) if host.connects_lazily => host.connect_error = Some(error),
                Err(error) => mark_host_lost(context, host, "Gathering facts", &error),
            }
        }
    }
}

/// Removes a host from the run because it is unreachable or denies access.
pub fn mark_host_lost(
    context: &crate::context::RunContext<'_>,
    host: &mut super::host::HostRun,
    task: &str,
    error: &RemoteError,
) {
    let hint = match error {
        RemoteError::Unreachable { hint, .. }
        | RemoteError::HostKey { hint, .. }
        | RemoteError::Authentication { hint, .. }
        | RemoteError::Become { hint, .. }
        | RemoteError::Executor { hint, .. } => hint.clone(),
    };
    host.mark_lost();
    host.lost_reason = Some(context.masker.mask(&error.to_string()));
    let is_lab = has_connection(&host.fleet.connection_vars(), "lab");
    host.lost_hint = recovery_advice(host.name(), is_lab, error, hint.as_deref());
    host.refuses_login = error.is_refused_login();
    // A host that responds but refuses privilege escalation has failed and is not unreachable.
    let is_become_error = matches!(error, RemoteError::Become { .. });
    if is_become_error {
        host.recap.unreachable = 0;
        host.recap.failed += 1;
    }
    if host.observe_only {
        // The host takes no part in the run, so failing to observe it matters only for decisions.
        host.recap.unreachable = 0;
        context.emit(&Event::Warning {
            message: format!("{}: {}", host.name(), context.masker.mask(&error.to_string())),
        });
        return;
    }
    context.emit_result(TaskResult {
        host: host.name().to_owned(),
        task: task.to_owned(),
        status: if is_become_error { Status::Failed } else { Status::Unreachable },
        message: Some(error.to_string()),
        hint,
        ..TaskResult::default()
    });
}

/// Returns the advice of `preflight` and `doctor` for a lost host. After any error other than a
/// failed connection, the host has responded and is known to be running. A lab host has no
/// power switch and no cable.
fn recovery_advice(
    name: &str,
    is_lab: bool,
    error: &RemoteError,
    hint: Option<&str>,
) -> Option<String> {
    if (is_lab && hint.is_some()) || error.is_refused_login() {
        return hint.map(str::to_owned);
    }
    Some(format!(
        "make sure that {name} is switched on and connected to the network, and that its \
         `ansible_host` in the inventory is current; {}",
        hint.unwrap_or("check that sshd runs")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_silent_host_may_be_switched_off() {
        let (message, hint) = (String::new(), None);
        let silent = RemoteError::Unreachable { message: message.clone(), hint: hint.clone() };
        assert!(recovery_advice("pi", false, &silent, None).unwrap().contains("pi is switched on"));
        assert_eq!(recovery_advice("pi", true, &silent, Some("start it")).unwrap(), "start it");
        let no_binary = RemoteError::Executor { message, hint };
        assert_eq!(recovery_advice("pi", false, &no_binary, Some("build it")).unwrap(), "build it");
    }
}
