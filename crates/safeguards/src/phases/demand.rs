//! Finds the phases that provide the variables and modules that a playbook refers to.

use std::collections::BTreeSet;

use k3sup_rs_ansible::modules::needs_full_program;
use k3sup_rs_ansible::playbook::program::{PlayProgram, TaskStep};
use k3sup_rs_ansible::playbook::{HostOrder, Play, Playbook};
use k3sup_rs_core::error::Failure;
use k3sup_rs_runner::variables::references::loop_variables;
use k3sup_rs_runner::variables::vars::PlayVars;
use k3sup_rs_runner::variables::vars_files::has_templated_vars_files;
use k3sup_rs_template::{Reference, Syntax};

use super::{CLUSTER_STATE, Phase, has_cluster};
use crate::Run;
use crate::cluster::STATE_VARIABLES;
use crate::observe::ClusterRun as _;

/// The prefix of the names that a playbook does not use for its own variables.
const PREFIX: &str = "k3sup_";

/// The variables that earlier tasks will have set when a task runs.
#[derive(Default)]
struct Assigned {
    names: BTreeSet<String>,
    /// Whether there may be others, from a file that has not been read yet.
    is_incomplete: bool,
}

impl Assigned {
    fn record(&mut self, step: &TaskStep) {
        let task = &step.task;
        self.names.extend(task.register.iter().chain(loop_variables(step)).cloned());
        if matches!(task.module.name, "set_fact" | "add_host") {
            self.names.extend(task.args.keys().cloned());
        }
        self.is_incomplete |=
            matches!(task.module.name, "include_vars" | "include_role" | "group_by")
                || task.later.as_ref().is_some_and(|include| include.ahead.is_none());
    }

    fn may_contain(&self, name: &str) -> bool {
        self.names.contains(name) || (self.is_incomplete && !name.starts_with(PREFIX))
    }
}

/// Returns the phases that `playbook` is known to need before it starts. For a user's playbook,
/// [`super::prepare_step`] adds the rest.
pub(super) fn phases_of_playbook(
    run: &Run<'_>,
    playbook: &Playbook,
) -> Result<Vec<Phase>, Failure> {
    let is_user_defined = !run.policy.is_operation;
    let (mut phases, mut assigned) = (Vec::new(), Assigned::default());
    for play in playbook.plays.iter().filter(|_| has_cluster(run)) {
        let hosts = if is_user_defined {
            assigned.is_incomplete |= has_templated_vars_files(play);
            run.active_hosts(&run.hosts_of(play)?)
        } else {
            // An override gets its variables whatever `--limit` and `--tags` select.
            vec![0]
        };
        phases.extend(phases_of_keywords(run, play, &assigned));
        if hosts.is_empty() {
            assigned.is_incomplete = true;
            continue;
        }
        if play.order == HostOrder::Rolling {
            phases.extend(CLUSTER_STATE);
        }
        let vars = run.play_vars(play, &[])?;
        let (tasks, handlers) =
            (PlayProgram::ahead(play), PlayProgram::handlers(play, &play.handlers));
        let tasks = tasks.tasks().filter(|step| !is_user_defined || run.is_tagged(step));
        for step in tasks.chain(handlers.tasks()) {
            phases.extend(phases_after(run, &assigned, step, &vars, &hosts));
            if is_user_defined {
                assigned.record(step);
            }
        }
    }
    Ok(phases)
}

fn phases_of_keywords(run: &Run<'_>, play: &Play, assigned: &Assigned) -> Vec<Phase> {
    // A pattern is evaluated without a host, so it sees the cluster only through `hostvars`.
    let mut references = Reference::in_template(&play.hosts.text, Syntax::default());
    references.retain(|reference| {
        matches!(reference, Reference::HostVariable(name, _)
            if run.fleet.hosts.iter().all(|host| host.vars.get(name).is_none()))
    });
    references.iter().flat_map(|it| phases_of_variable(run, it, assigned)).collect()
}

/// Returns the phases that `step` needs if it runs now on the hosts at `hosts`.
pub(super) fn phases_of_step(
    run: &Run<'_>,
    step: &TaskStep,
    vars: &PlayVars,
    hosts: &[usize],
) -> Vec<Phase> {
    phases_after(run, &Assigned::default(), step, vars, hosts)
}

fn phases_after(
    run: &Run<'_>,
    assigned: &Assigned,
    step: &TaskStep,
    vars: &PlayVars,
    hosts: &[usize],
) -> Vec<Phase> {
    let variables = run.free_variables(step, vars, hosts);
    let mut phases: Vec<Phase> =
        variables.iter().flat_map(|it| phases_of_variable(run, it, assigned)).collect();
    // `binary` only copies the program. The others talk to the cluster.
    if needs_full_program(step.task.module) && step.task.module.name != "binary" {
        phases.extend(CLUSTER_STATE);
    }
    phases
}

fn phases_of_variable(run: &Run<'_>, reference: &Reference, assigned: &Assigned) -> Vec<Phase> {
    let (Reference::Variable(name, attribute) | Reference::HostVariable(name, attribute)) =
        reference
    else {
        return Vec::new();
    };
    let further: &[Phase] = match name.as_str() {
        name if assigned.may_contain(name) => return Vec::new(),
        "bootstrap" | "k3sup_bootstrap" => {
            &[Phase::CheckBootstrap, Phase::CheckSnapshots, Phase::Preflight]
        }
        "cluster" | "k3sup_cluster" if attribute.as_deref() == Some("name") => &[],
        "cluster" | "k3sup_cluster" | "cluster_token" => &[Phase::RequireToken],
        "k3sup_files" | "k3sup_public_files" | "k3sup_host_paths" => &[Phase::ReadWorkloads],
        "k3sup_node" => &[],
        "layout" | "node_ip" | "node_name" if matches!(reference, Reference::HostVariable(..)) => {
            &[]
        }
        name if run.provisioner().release_variable() == Some(name) => &[Phase::ResolveRelease],
        name if STATE_VARIABLES.contains(&name) => &[],
        _ => return Vec::new(),
    };
    [CLUSTER_STATE, further].concat()
}
