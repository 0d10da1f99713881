//! The cluster's policy for a run of playbooks, as the runner's hooks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use k3sup_rs_ansible::modules::ModuleInput;
use k3sup_rs_ansible::playbook::program::{PlayProgram, TaskStep};
use k3sup_rs_ansible::playbook::{HostOrder, Play, Playbook};
use k3sup_rs_cluster::safety::SafetyRule;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::risk::Risk;
use k3sup_rs_runner::event::EventSink;
use k3sup_rs_runner::execution::job::Job as TaskJob;
use k3sup_rs_runner::execution::play::PlayState;
use k3sup_rs_runner::execution::play_keywords::ResolvedKeywords;
use k3sup_rs_runner::hooks::{HookVarSource, Hooks, HostHooks, LockTerms, PlannedStep, Review};
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_runner::run::Playbooks;
use k3sup_rs_runner::variables::vars::PlayVars;
use k3sup_rs_runner::{Job, RunSummary};
use k3sup_rs_template::Var;
use serde_json::json;

use crate::cluster::{ClusterState, STATE_VARIABLES};
use crate::distribution::{command_name, runs_operations};
use crate::envelope::{self, Envelope, Participation};
use crate::node::{self, NodeHooks};
use crate::phases::{self, repair};
use crate::preview::config_check::HostFiles;
use crate::survey::report_unknown_state;
use crate::token::{TokenPolicy, use_token};
use crate::transaction::{self, Transactions};
use crate::workloads::volumes::prepare_late_restores;
use crate::{Phase, Run, cluster_variables, overrides};

/// The state of the policy during a run.
pub(crate) struct Policy<'a> {
    /// Whether the playbook is built in or overrides one. The user's own keeps Ansible's semantics.
    pub(crate) is_operation: bool,
    /// The run's part in the envelope of a command.
    pub(crate) participation: Option<Participation<'a>>,
    lock: LockTerms,
    /// The phases that the caller has asked for.
    listed_phases: &'a [Phase],
    /// The phases that have run or are about to.
    pub(crate) phases: BTreeSet<Phase>,
    /// The indices of the hosts that the current wave has found to be spare.
    pub(crate) spare_hosts: BTreeSet<usize>,
    pub(crate) transactions: Transactions,
    pub(crate) tokens: Option<&'a dyn TokenPolicy>,
    /// The reasons why there is no bootstrap plan.
    pub(crate) bootstrap_obstacles: Vec<Problem<SafetyRule>>,
    /// The configuration that the playbook will write, by host.
    pub(crate) planned_files: BTreeMap<String, HostFiles>,
}

impl<'a> Policy<'a> {
    pub(crate) fn envelope(&self) -> Option<&'a Envelope> {
        self.participation.map(Participation::envelope)
    }
}

/// Runs a playbook on hosts. A built-in one gets the phases [`Phase::MAINTENANCE`], and any playbook
/// those whose variables or modules it refers to.
///
/// # Errors
/// Returns an error if the playbook is invalid, a safety check fails, the lock is held or the user
/// interrupts the run. Failed and unreachable hosts are not errors, and are listed in the summary
/// instead.
pub fn execute<'a>(
    job: Job<'a>,
    sink: &'a mut dyn EventSink,
) -> LocalBoxFuture<'a, Result<RunSummary, Failure>> {
    let phases = if runs_operations(&job.library) { Phase::MAINTENANCE } else { &[] };
    execute_with_phases(job, phases, None, sink)
}

/// Like [`execute`], but runs `phases` whatever the playbook contains. A `token_policy` replaces the
/// job's token once the servers' tokens have been read.
pub fn execute_with_phases<'a>(
    job: Job<'a>,
    phases: &'a [Phase],
    token_policy: Option<&'a dyn TokenPolicy>,
    sink: &'a mut dyn EventSink,
) -> LocalBoxFuture<'a, Result<RunSummary, Failure>> {
    envelope::execute(job, None, phases, token_policy, sink)
}

pub(crate) async fn run<'a>(
    mut job: Job<'a>,
    participation: Option<Participation<'a>>,
    phases: &'a [Phase],
    token_policy: Option<&'a dyn TokenPolicy>,
    sink: &'a mut dyn EventSink,
) -> Result<RunSummary, Failure> {
    let playbooks = Playbooks::read(&mut job)?;
    let mut run = run_within(job, participation, sink)?;
    (run.policy.listed_phases, run.policy.tokens) = (phases, token_policy);
    run.execute(playbooks).await
}

/// Creates a run that is no part of a command's envelope.
pub(crate) fn new_run<'a>(job: Job<'a>, sink: &'a mut dyn EventSink) -> Result<Run<'a>, Failure> {
    run_within(job, None, sink)
}

pub(crate) fn run_within<'a>(
    job: Job<'a>,
    participation: Option<Participation<'a>>,
    sink: &'a mut dyn EventSink,
) -> Result<Run<'a>, Failure> {
    let cluster = ClusterState::new(&job.fleet.cluster_name, &job.fleet.token)
        .map_err(|error| Failure::new(ExitCode::BadInput, format!("invalid token: {error}")))?;
    overrides::check(&job.library, job.playbook)?;
    let (is_operation, envelope) =
        (runs_operations(&job.library), participation.map(Participation::envelope));
    let command = envelope.map(|envelope| envelope.spec.command.to_owned());
    let policy = Policy {
        is_operation,
        participation,
        lock: LockTerms {
            id: envelope.map_or(&job.id, |envelope| &envelope.id).clone(),
            purpose: command.unwrap_or_else(|| command_name(&job.library, job.playbook)),
            is_renewed_elsewhere: matches!(participation, Some(Participation::Step(_))),
        },
        listed_phases: &[],
        phases: BTreeSet::from([Phase::ObserveCluster]),
        spare_hosts: BTreeSet::new(),
        transactions: Transactions::default(),
        tokens: None,
        bootstrap_obstacles: Vec::new(),
        planned_files: BTreeMap::new(),
    };
    let description = json!({
        "id": job.id,
        "stamp": job.stamp,
        "program": own_file(),
        "ends_cluster": job.options.ends_cluster,
        "past_fence": job.options.past_fence,
        "verifies_nodes": is_operation,
        "keeps_changes": envelope.is_some_and(|envelope| envelope.keeps_changes),
        "allows_empty_cluster": envelope.is_some_and(|envelope| envelope.accepts(Risk::EmptyCluster)),
    });
    let mut run = Run::new(job, policy, cluster, sink)?;
    Arc::make_mut(&mut run.special_vars).insert("run".to_owned(), Var::Plain(description));
    // Operations manage root's files, so `become` is the default for them.
    for host in run.hosts.iter_mut().filter(|_| is_operation) {
        host.fleet.become_.get_or_insert(true);
    }
    let secret = run.cluster.secret().clone();
    use_token(&mut run, secret);
    Ok(run)
}

// The large futures are boxed, because they would otherwise be part of that of each task.
impl<'a> Hooks<'a> for Policy<'a> {
    type Cluster = ClusterState;

    const STATE_VARIABLES: &'static [&'static str] = STATE_VARIABLES;

    fn host_hooks(&self) -> Box<dyn HostHooks + 'a> {
        let (lock, is_operation) = (self.lock.clone(), self.is_operation);
        Box::new(NodeHooks { lock, envelope: self.envelope(), is_operation })
    }

    fn host_vars(run: &Run<'a>) -> HookVarSource {
        cluster_variables::host_vars(run)
    }

    async fn before_plays(run: &mut Run<'a>, playbook: &Playbook) -> Result<(), Failure> {
        let phases = phases::start(run, playbook, run.policy.listed_phases).await;
        let result = Box::pin(envelope::before_plays(run, playbook, phases)).await;
        report_unknown_state(run);
        result
    }

    async fn before_play(run: &mut Run<'a>, play: &Play) -> Result<(), Failure> {
        repair::prepare_play(run, play).await;
        Box::pin(prepare_late_restores(run, play)).await
    }

    async fn enlist(
        run: &mut Run<'a>,
        play: &Play,
        vars: &PlayVars,
        names: &[String],
    ) -> Result<(), Failure> {
        phases::servers::target_servers(run, play, vars, names).await
    }

    fn sort_hosts(
        run: &Run<'a>,
        play: &Play,
        pattern: &str,
        keywords: &ResolvedKeywords,
        hosts: &mut [usize],
    ) {
        if repair::follows_plan(play) {
            hosts.sort_by_cached_key(|index| {
                let name = run.hosts.get(*index)?.name();
                pattern.split(',').position(|listed| listed == name)
            });
        } else if keywords.order == HostOrder::Inventory && !keywords.serial.is_empty() {
            transaction::canary::sort_agents(run, hosts);
        }
    }

    async fn sort_rolling(
        run: &mut Run<'a>,
        hosts: &mut [usize],
        is_first_wave: bool,
    ) -> Result<(), Failure> {
        phases::rolling::sort_rolling(run, hosts, is_first_wave).await
    }

    async fn before_step(
        run: &mut Run<'a>,
        step: &TaskStep,
        vars: &PlayVars,
        wave: &[usize],
    ) -> Result<(), Failure> {
        phases::prepare_step(run, step, vars, wave).await
    }

    fn drives(run: &Run<'a>, step: &TaskStep) -> bool {
        run.policy.is_operation && step.task.module.name == "node_disruption"
    }

    async fn drive(
        run: &mut Run<'a>,
        play_state: &mut PlayState<'_>,
        program: &PlayProgram,
        step: &TaskStep,
        wave: &[usize],
        is_handler: bool,
    ) -> Result<(), Failure> {
        transaction::drive(run, play_state, program, step, wave, is_handler).await
    }

    fn sort_candidates(run: &Run<'a>, step: &TaskStep, hosts: &mut [usize]) {
        // A result about the cluster's objects should not carry the name of an agent.
        if run.policy.is_operation && step.task.module.name.starts_with("kube_") {
            hosts.sort_by_key(|index| !run.hosts.get(*index).is_some_and(HostRun::is_server));
        }
    }

    fn complete_input(run: &Run<'a>, host: &HostRun, step: &TaskStep, input: &mut ModuleInput) {
        node::input::complete(run, host, step, input);
    }

    async fn review_jobs(
        run: &mut Run<'a>,
        task: PlannedStep<'_>,
        jobs: &mut Vec<TaskJob>,
    ) -> Result<Review, Failure> {
        phases::jobs::review(run, task, jobs).await
    }

    fn after_failure(run: &Run<'a>, step: &TaskStep, hosts: &[usize]) {
        if step.task.module.name == "kube_manifests"
            && let Some(Participation::Owner(envelope, _)) = run.policy.participation
        {
            let failed = hosts.iter().filter_map(|index| run.hosts.get(*index));
            let ended = failed.filter(|host| host.flow.is_dead());
            envelope.blame_manifests(ended.map(|host| host.name().to_owned()).collect());
        }
    }

    async fn after_wave(run: &mut Run<'a>) -> Result<(), Failure> {
        run.policy.spare_hosts.clear();
        Box::pin(transaction::after_wave(run)).await?;
        envelope::deadline::after_wave(run);
        Ok(())
    }

    async fn after_play(run: &mut Run<'a>) {
        Box::pin(transaction::after_play(run)).await;
    }

    async fn after_plays(run: &mut Run<'a>, mut plays: Result<(), Failure>) -> Result<(), Failure> {
        if let Err(Failure { code: ExitCode::Interrupted, hints, .. }) = &mut plays
            && let Some(hint) = hints.first_mut().filter(|_| run.policy.transactions.has_open())
        {
            hint.push_str("; until then, a node may stay cordoned, and its `after` hook pending");
        }
        let result = Box::pin(envelope::after_plays(run, plays)).await;
        report_unknown_state(run);
        result
    }
}

/// Returns the device, the inode and the time of this program's file, by which a playbook recognises it on a host.
fn own_file() -> Option<(u64, u64, i64)> {
    use std::os::unix::fs::MetadataExt as _;
    let file = std::env::current_exe().and_then(std::fs::metadata).ok()?;
    Some((file.dev(), file.ino(), file.mtime()))
}
