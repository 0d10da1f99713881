//! The playbook runner: observation, execution, locking, the journal and events.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! A run first observes its hosts in two round trips each: one for facts, and one for the reads of
//! all tasks. It then runs its [`Phase`]s and executes the playbook task by task: plan on all hosts
//! of the wave (the current `serial` batch), check the combined plan for safety, and apply it.
//! Observations are reused until a change makes them stale, so a run that changes nothing needs no
//! further requests. The hosts are the source of truth, so a run that died is simply run again.
//!
//! A run is refused while one of its servers has a fence, the marker file of an unfinished restore,
//! unless the option `past_fence` is set.
//!
//! [`execute_with_phases`] is the entry point. It reaches hosts only through a [`Connector`].

pub mod address;
mod cluster;
mod cluster_variables;
mod context;
pub mod control;
mod distribution;
pub mod envelope;
pub mod event;
mod execution;
mod fact_cache;
#[cfg(test)]
mod fake;
mod files;
mod firewall_rules;
pub mod health;
pub mod history;
mod hosts;
mod inspect;
mod journal;
mod listing;
mod node_names;
pub mod operator;
mod phases;
mod preflight;
mod preview;
pub mod reach;
mod survey;
#[cfg(test)]
mod tests;
pub mod token;
mod transaction;
mod variables;
pub mod waiter;
mod workloads;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Instant;

pub use address::NodeLocation;
use cluster::ClusterState;
pub use context::{Connector, Options, PlayDefaults};
use context::{EventSinks, RunContext};
pub use distribution::k3s_versions;
use envelope::Participation;
use event::{Event, EventSink};
use execution::dynamic_inventory::InventoryChanges;
use execution::play_setup::LOCALHOST;
pub use files::library::{Library, LibraryFile, SharedSearchPaths};
use futures::future::LocalBoxFuture;
pub use hosts::fleet::{Fleet, FleetHost};
use hosts::host::HostRun;
pub use hosts::lock::OperationLock;
use hosts::lock::RunLock;
use hosts::lock_renewal::{RENEWAL_INTERVAL, while_renewing};
pub use inspect::{inspect, inspect_run};
pub use journal::{Journal, JournalFooter, JournalHeader, step_journal};
use k3sup_rs_ansible::playbook::program::{PlayProgram, TaskStep};
use k3sup_rs_ansible::playbook::{Inherited, Playbook, Setting, VarLayer};
use k3sup_rs_ansible::template::Var;
use k3sup_rs_cluster::layout::Role;
use k3sup_rs_cluster::safety::SafetyFinding;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::risk::Risk;
pub use listing::{ListedPlay, ListedTask, list};
use parking_lot::Mutex;
pub use phases::Phase;
pub use phases::outages::{Requirement, RestartKind, require_files, require_nodes};
use phases::start;
pub use preflight::{SurveyPurpose, examine};
pub use preview::{Preview, PreviewRequest, preview, preview_with_warnings};
use serde_json::{Value as Json, json};
use token::{TokenPolicy, use_token};
pub use transaction::drains::drain_options;
use variables::hostvars_cache::{CowArc, HostVarsCache};
pub use workloads::volumes;

/// The Ansible version whose playbook semantics are implemented.
const ANSIBLE_VERSION: &str = "2.19.0";

/// The outcome of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunSummary {
    /// Hosts on which a task failed.
    pub failed: Vec<String>,
    /// Hosts that could not be reached, or were lost.
    pub unreachable: Vec<String>,
    /// Whether anything was changed, or would have been in check mode.
    pub changed: bool,
    /// The highest number of round trips to any one host.
    pub round_trips_max: u64,
    /// What each host has registered as [`RESULT_VARIABLE`], without secrets.
    pub results: BTreeMap<String, serde_json::Value>,
}

/// The variable in which a playbook returns data to its caller.
pub const RESULT_VARIABLE: &str = "k3sup_result";

/// The inputs of a run.
pub struct Job<'a> {
    /// The playbook's name, for example `site.yml`.
    pub playbook: &'a str,
    /// Playbooks and templates.
    pub library: Library,
    /// The hosts.
    pub fleet: Fleet,
    /// The run's options.
    pub options: Options,
    /// The connector that opens sessions.
    pub connector: &'a dyn Connector,
    /// The run's unique ID, which also identifies it in the lock.
    pub id: String,
    /// The start time as a string of digits, used in the names of backups.
    pub stamp: String,
    /// The journal to which events are also written.
    pub journal: Option<Journal>,
    /// A flag that is set when the user interrupts the run.
    pub interrupted: Arc<AtomicBool>,
}

/// The state of a run in progress.
struct Run<'a> {
    context: Rc<RunContext<'a>>,
    fleet: CowArc<Fleet>,
    inventory_changes: InventoryChanges,
    hosts: Vec<HostRun>,
    cluster: CowArc<ClusterState>,
    /// The cache of host variables.
    hostvars_cache: RefCell<HostVarsCache>,
    lock: RunLock,
    /// Names of the hosts inside `--limit`.
    limit: BTreeSet<String>,
    special_vars: Arc<BTreeMap<String, Var>>,
    /// The user's answers to prompts, keyed by the location of the play that asks.
    prompt_answers: BTreeMap<String, Arc<VarLayer>>,
    /// The number of servers.
    server_count: usize,
    remaining_plays: Vec<String>,
    /// The task of `--start-at-task`, until it is reached.
    start_at: Option<String>,
    changed: bool,
    /// The phases that have run or are about to.
    phases: BTreeSet<Phase>,
    /// The indices of the hosts that the current wave has found to be spare.
    spare_hosts: BTreeSet<usize>,
    transactions: transaction::Transactions,
    token_policy: Option<&'a dyn TokenPolicy>,
    /// The reasons why there is no bootstrap plan.
    bootstrap_obstacles: Vec<SafetyFinding>,
    /// The configuration that the playbook will write, by host.
    planned_files: BTreeMap<String, preview::config_check::HostFiles>,
}

/// Returns the Ansible variables that describe how the playbook was invoked.
fn options_as_vars(options: &Options) -> BTreeMap<String, Var> {
    let all = vec!["all".to_owned()];
    let tags = if options.tags.is_empty() { &all } else { &options.tags };
    let version = json!({
        "full": ANSIBLE_VERSION,
        "string": ANSIBLE_VERSION,
        "major": 2,
        "minor": 19,
        "revision": 0,
    });
    let mut vars = BTreeMap::new();
    let mut set = |name: &str, value: Json| vars.insert(name.to_owned(), Var::Plain(value));
    set("ansible_check_mode", options.check.into());
    set("ansible_diff_mode", options.diff.into());
    set("ansible_verbosity", options.verbosity.into());
    set("ansible_run_tags", json!(tags));
    set("ansible_skip_tags", json!(options.skip_tags));
    set("ansible_forks", options.forks.max(1).into());
    set("ansible_version", version);
    set("ansible_playbook_python", "python3".into());
    set("ansible_config_file", json!(options.plays.config_file));
    if let Some(limit) = &options.limit {
        set("ansible_limit", limit.as_str().into());
    }
    vars
}

/// Creates a template engine that can include the templates of `library`.
fn engine(library: &Library) -> k3sup_rs_ansible::template::Engine {
    let templates = library.clone();
    k3sup_rs_ansible::template::Engine::with_loader(move |name| {
        Ok(templates.template(name).ok().map(|library_file| library_file.file.text))
    })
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
    let phases = if job.library.is_user_playbook() { &[] } else { Phase::MAINTENANCE };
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

async fn run<'a>(
    mut job: Job<'a>,
    participation: Option<Participation<'a>>,
    phases: &[Phase],
    token_policy: Option<&'a dyn TokenPolicy>,
    sink: &'a mut dyn EventSink,
) -> Result<RunSummary, Failure> {
    let started_at = Instant::now();
    job.library = job.library.for_run(&job.fleet, &job.options.plays.config);
    let (library_file, mut playbook) =
        inspect::read(&job.library, job.fleet.distribution, job.playbook, &job.options)?;
    let starts = inspect::append_playbooks(&mut playbook, &job.library, &job.fleet, &job.options)?;
    job.options.plays.apply_to(&mut playbook);
    inspect::check_start_task(&playbook, &job.options)?;
    let name = job.playbook;
    let mut fact_cache = fact_cache::FactCache::open(&job.options.plays.config)?;
    let mut run = Run::within(job, participation, sink)?;
    run.token_policy = token_policy;
    run.announce(name, &library_file);
    if let Some(cache) = &mut fact_cache {
        run.load_facts(cache);
    }
    let (locks, connector) = (run.lock.held.clone(), run.context.connector);
    let work = Box::pin(async {
        let result = run.run_playbook(&playbook, &starts, phases).await;
        Box::pin(envelope::after_plays(&mut run, result)).await
    });
    let result =
        while_renewing(RENEWAL_INTERVAL, work, async || locks.renew(connector).await).await;
    if let Some(cache) = &fact_cache {
        run.save_facts(cache);
    }
    let was_locked = !run.lock.paths(&run.hosts).is_empty();
    run.lock.release(&run.context, &mut run.hosts).await;
    let summary = run.finish(result, started_at);
    // A run with changes may have altered what a new login would get.
    for host in run.hosts.iter_mut().filter(|host| host.is_server() && !was_locked) {
        host.give_back_sessions(&run.context);
    }
    summary
}

impl<'a> Run<'a> {
    fn new(job: Job<'a>, sink: &'a mut dyn EventSink) -> Result<Self, Failure> {
        Self::within(job, None, sink)
    }

    fn within(
        job: Job<'a>,
        participation: Option<Participation<'a>>,
        sink: &'a mut dyn EventSink,
    ) -> Result<Self, Failure> {
        let bad_input = |reason: String| Failure::new(ExitCode::BadInput, reason);
        let fleet = job.fleet;
        let is_user_defined = job.library.is_user_playbook();
        let limit = inspect::limited_hosts(&fleet, job.options.limit.as_deref(), is_user_defined)?;
        let limit: BTreeSet<String> = limit.into_iter().collect();
        let mut hosts: Vec<HostRun> = fleet
            .hosts
            .iter()
            .filter(|host| limit.contains(&host.name) || host.role == Some(Role::Server))
            .map(|host| HostRun::new(host.clone(), fleet.distribution, !limit.contains(&host.name)))
            .collect();
        if is_user_defined && !fleet.hosts.iter().any(|host| host.name == LOCALHOST) {
            hosts.push(HostRun::implicit(fleet.distribution));
        }
        let cluster = ClusterState::new(&fleet.cluster_name, &fleet.token)
            .map_err(|error| bad_input(format!("invalid token: {error}")))?;
        let mut masker = variables::mask::Masker::new(fleet.outside.clone());
        let vars = fleet.hosts.iter().flat_map(|host| host.vars.iter().map(|(_, var)| var));
        for var in vars.chain(fleet.extra.values()) {
            if let Var::Secret(secret) = var {
                masker.add_secret(secret);
            }
        }
        let library = job.library;
        files::overrides::check(&library, job.playbook)?;
        for host in &mut hosts {
            host.connects_lazily = is_user_defined;
            // Built-in commands manage root's files, so `become` is the default for them.
            host.fleet.become_ = host.fleet.become_.or((!is_user_defined).then_some(true));
        }
        let command = participation.map(|it| it.envelope().spec.command.to_owned());
        let purpose = command.unwrap_or_else(|| library.command_name(job.playbook));
        let engine = engine(&library);
        let run_info = json!({
            "id": job.id,
            "stamp": job.stamp,
            "ends_cluster": job.options.ends_cluster,
            "past_fence": job.options.past_fence,
            "verifies_nodes": !is_user_defined,
            "keeps_changes": participation.is_some_and(|it| it.envelope().keeps_changes),
            "allows_empty_cluster": participation.is_some_and(|it| it.envelope().accepts(Risk::EmptyCluster)),
        });
        let mut run_vars = options_as_vars(&job.options);
        run_vars.insert("run".to_owned(), Var::Plain(run_info));
        let servers = hosts.iter().filter(|host| host.fleet.role == Some(Role::Server)).count();
        let mut run = Self {
            start_at: job.options.plays.start_at.clone(),
            context: Rc::new(RunContext {
                options: job.options,
                engine,
                control_node: fleet.outside.clone(),
                library,
                connector: job.connector,
                masker,
                interrupted: job.interrupted,
                id: job.id,
                background_job_count: AtomicU32::new(0),
                purpose,
                participation,
                is_muted: Cell::new(false),
                sinks: Mutex::new(EventSinks { report: sink, journal: job.journal }),
            }),
            fleet: CowArc::new(fleet),
            inventory_changes: InventoryChanges::default(),
            hosts,
            cluster: CowArc::new(cluster),
            hostvars_cache: RefCell::default(),
            lock: RunLock::default(),
            limit,
            special_vars: Arc::new(run_vars),
            prompt_answers: BTreeMap::new(),
            server_count: servers,
            remaining_plays: Vec::new(),
            changed: false,
            phases: BTreeSet::from([Phase::ObserveCluster]),
            spare_hosts: BTreeSet::new(),
            transactions: transaction::Transactions::default(),
            token_policy: None,
            planned_files: BTreeMap::new(),
            bootstrap_obstacles: Vec::new(),
        };
        let secret = run.cluster.secret().clone();
        use_token(&mut run, secret);
        Ok(run)
    }

    /// Runs the plays. Those at the indices `starts` begin a further playbook of the command line.
    async fn run_playbook(
        &mut self,
        playbook: &Playbook,
        starts: &[usize],
        phases: &[Phase],
    ) -> Result<(), Failure> {
        self.prompt_for_vars(playbook)?;
        self.load_localhost_vars()?;
        self.check_plays(playbook)?;
        self.read_ahead(playbook);
        self.record_root_usage(playbook)?;
        let phases = start(self, playbook, phases).await;
        Box::pin(envelope::before_plays(self, playbook, phases)).await?;
        self.remaining_plays = playbook.plays.iter().map(|play| play.name.clone()).collect();
        for (index, play) in playbook.plays.iter().enumerate() {
            if starts.contains(&index) && self.hosts.iter().any(|host| host.is_out) {
                break;
            }
            self.remaining_plays.remove(0);
            let end = self.run_play(play).await?;
            for host in &mut self.hosts {
                host.is_out |= host.flow.is_dead();
            }
            // An interruption fails the task that was waiting.
            if self.context.is_interrupted() && self.hosts.iter().any(|it| it.recap.failed > 0) {
                return Err(self.report_interruption(&PlayProgram::from_play(play), usize::MAX));
            }
            if matches!(end, execution::play::PlayEnd::Stop) {
                break;
            }
        }
        Ok(())
    }

    /// Records the hosts on which `playbook` works as root.
    fn record_root_usage(&mut self, playbook: &Playbook) -> Result<(), Failure> {
        let is_root = |inherited: &Inherited| {
            inherited.become_.as_ref().and_then(Setting::known) == Some(true)
                && inherited.become_user.as_ref().is_none_or(|user| user.text == "root")
        };
        for play in &playbook.plays {
            let has_root = PlayProgram::ahead(play)
                .tasks()
                .any(|step| is_root(&step.inherited) && step.inherited.delegate_to.is_none());
            let names: BTreeSet<String> = self.hosts_of(play)?.into_iter().collect();
            for host in &mut self.hosts {
                // A server holds the lock and is observed in the same way, even if it is not in the
                // play.
                let is_in_play = host.observe_only || names.contains(host.name());
                host.becomes |= is_in_play && is_root(&play.inherited);
                host.has_root |=
                    has_root && (is_in_play || host.is_server() || !host.connects_lazily);
            }
        }
        Ok(())
    }

    /// Starts hashing the local files that `playbook` copies.
    fn read_ahead(&self, playbook: &Playbook) {
        let copied_file = |step: &Arc<TaskStep>| {
            let args = &step.task.args;
            let is_local_copy = step.task.module.name == "copy" && !args.contains_key("remote_src");
            let src = args.get("src").and_then(serde_json::Value::as_str);
            let src = src.filter(|src| is_local_copy && !src.contains("{{"))?;
            Some((src.to_owned(), Arc::clone(&step.task.place)))
        };
        let files =
            |play| PlayProgram::ahead(play).tasks().filter_map(copied_file).collect::<Vec<_>>();
        let names: Vec<(String, Arc<k3sup_rs_ansible::playbook::TaskLocation>)> =
            playbook.plays.iter().flat_map(files).collect();
        if !names.is_empty() {
            self.context.library.read_ahead(names);
        }
    }

    fn announce(&self, name: &str, library_file: &LibraryFile) {
        self.context.emit(&Event::Run {
            id: self.context.id.clone(),
            playbook: format!("{name} ({})", library_file.origin),
            check: self.context.options.check,
        });
        for (name, origin) in self.context.library.overrides() {
            self.context.warn(format!("{name} is read from {origin}, not the built-in one"));
        }
    }

    /// Reports the end of the run to the sink and the journal.
    fn finish(
        &mut self,
        mut result: Result<(), Failure>,
        started_at: Instant,
    ) -> Result<RunSummary, Failure> {
        // `BadInput` promises that nothing was changed.
        if let Err(failure @ Failure { code: ExitCode::BadInput, .. }) = &mut result
            && self.changed
            && !self.context.options.check
        {
            failure.code = ExitCode::Error;
        }
        let elapsed_ms = u64::try_from(started_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        if result.is_err() {
            self.context.sinks.lock().report.aborted();
        }
        let summary = self.summary(elapsed_ms);
        let result = result.map(|()| summary);
        self.context.write_journal_footer(&result);
        result
    }

    fn summary(&mut self, elapsed_ms: u64) -> RunSummary {
        let mut summary = RunSummary { changed: self.changed, ..RunSummary::default() };
        let mut recaps = Vec::new();
        for host in &mut self.hosts {
            if let Some(Var::Plain(result)) = host.registered_vars.get(RESULT_VARIABLE) {
                let result = self.context.masker.mask_data(result.clone());
                summary.results.insert(host.name().to_owned(), result);
            }
            let trips = host.round_trips();
            host.recap.round_trips += trips;
            let counts =
                [host.recap.ok, host.recap.failed, host.recap.skipped, host.recap.unreachable];
            if host.observe_only || (host.implicit && counts == [0; 4]) {
                continue;
            }
            summary.round_trips_max = summary.round_trips_max.max(host.recap.round_trips);
            if host.recap.unreachable > 0 && host.lost_reason.is_some() {
                summary.unreachable.push(host.name().to_owned());
            } else if (host.flow.is_dead() || host.is_out) && !host.stopped {
                summary.failed.push(host.name().to_owned());
            }
            recaps.push(host.recap.clone());
        }
        self.context.emit(&Event::Recap { hosts: recaps, elapsed_ms });
        summary
    }
}
