//! A run of playbooks, from its job to its summary.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Instant;

use k3sup_rs_ansible::playbook::program::{PlayProgram, TaskStep};
use k3sup_rs_ansible::playbook::{Inherited, Playbook, Setting, VarLayer};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_template::Var;
use parking_lot::Mutex;
use serde_json::{Value as Json, json};

use crate::context::{Connector, EventSinks, Options, RunContext};
use crate::event::{Event, EventSink};
use crate::execution::dynamic_inventory::InventoryChanges;
use crate::execution::play::PlayEnd;
use crate::execution::play_setup::LOCALHOST;
use crate::fact_cache::FactCache;
use crate::files::library::{Library, LibraryFile};
use crate::hooks::Hooks;
use crate::hosts::fleet::Fleet;
use crate::hosts::host::HostRun;
use crate::hosts::lock::RunLock;
use crate::hosts::lock_renewal::{RENEWAL_INTERVAL, while_renewing};
use crate::inspect;
use crate::journal::Journal;
use crate::variables::hostvars_cache::{CowArc, HostVarsCache};
use crate::variables::mask::Masker;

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
pub struct Run<'a, H: Hooks<'a>> {
    /// What all hosts share while they are processed concurrently.
    pub context: Rc<RunContext<'a>>,
    /// All hosts of the inventory.
    pub fleet: CowArc<Fleet>,
    pub(crate) inventory_changes: InventoryChanges,
    /// The hosts inside `--limit`, and all servers.
    pub hosts: Vec<HostRun>,
    /// What the hooks have observed.
    pub cluster: CowArc<H::Cluster>,
    /// The other state of the hooks.
    pub policy: H,
    /// The cache of host variables.
    pub(crate) hostvars_cache: RefCell<HostVarsCache>,
    /// The locks that the run holds.
    pub lock: RunLock,
    /// Names of the hosts inside `--limit`.
    pub limit: BTreeSet<String>,
    /// The variables that describe the run, and override all others.
    pub special_vars: Arc<VarLayer>,
    /// The user's answers to prompts, keyed by the location of the play that asks.
    pub(crate) prompt_answers: BTreeMap<String, Arc<VarLayer>>,
    /// The number of servers.
    pub server_count: usize,
    /// The names of the plays that have not started.
    pub remaining_plays: Vec<String>,
    /// The task of `--start-at-task`, until it is reached.
    pub(crate) start_at: Option<String>,
    /// Whether a task has changed a host, or would have in check mode.
    pub changed: bool,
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
fn engine(library: &Library) -> k3sup_rs_template::Engine {
    let templates = library.clone();
    k3sup_rs_template::Engine::with_loader(move |name| {
        Ok(templates.template(name).ok().map(|library_file| library_file.file.text))
    })
}

/// The playbooks of a job, parsed and checked.
pub struct Playbooks {
    name: String,
    /// The file of the first.
    file: LibraryFile,
    /// The plays of all.
    playbook: Playbook,
    /// The index of the first play of each further playbook.
    starts: Vec<usize>,
}

impl Playbooks {
    /// Reads the playbooks of `job`, and gives its library the settings with which they are parsed.
    pub fn read(job: &mut Job<'_>) -> Result<Self, Failure> {
        job.library = job.library.for_run(&job.fleet, &job.options.plays.config);
        let Job { library, fleet, options, .. } = &*job;
        let (file, mut playbook) =
            inspect::read(library, fleet.distribution, job.playbook, options)?;
        let starts = inspect::append_playbooks(&mut playbook, library, fleet, options)?;
        options.plays.apply_to(&mut playbook);
        inspect::check_start_task(&playbook, options)?;
        Ok(Self { name: job.playbook.to_owned(), file, playbook, starts })
    }
}

impl<'a, H: Hooks<'a>> Run<'a, H> {
    /// Creates a run that has contacted no host.
    pub fn new(
        job: Job<'a>,
        policy: H,
        cluster: H::Cluster,
        sink: &'a mut dyn EventSink,
    ) -> Result<Self, Failure> {
        let (fleet, conventions) = (job.fleet, job.library.conventions);
        let has_open_hosts = !conventions.has_fixed_hosts;
        let limit = inspect::limited_hosts(&fleet, job.options.limit.as_deref(), has_open_hosts)?;
        let limit: BTreeSet<String> = limit.into_iter().collect();
        let mut hosts: Vec<HostRun> = fleet
            .hosts
            .iter()
            .filter(|host| limit.contains(&host.name) || host.role == Some(Role::Server))
            .map(|host| HostRun::new(host.clone(), fleet.distribution, !limit.contains(&host.name)))
            .collect();
        if has_open_hosts && !fleet.hosts.iter().any(|host| host.name == LOCALHOST) {
            hosts.push(HostRun::implicit(fleet.distribution));
        }
        for host in &mut hosts {
            host.connects_lazily = has_open_hosts;
        }
        let mut masker = Masker::new(fleet.outside.clone());
        let vars = fleet.hosts.iter().flat_map(|host| host.vars.iter().map(|(_, var)| var));
        for var in vars.chain(fleet.extra.values()) {
            if let Var::Secret(secret) = var {
                masker.add_secret(secret);
            }
        }
        Ok(Self {
            start_at: job.options.plays.start_at.clone(),
            special_vars: Arc::new(options_as_vars(&job.options)),
            server_count: hosts.iter().filter(|host| host.is_server()).count(),
            context: Rc::new(RunContext {
                options: job.options,
                engine: engine(&job.library),
                control_node: fleet.outside.clone(),
                library: job.library,
                connector: job.connector,
                masker,
                interrupted: job.interrupted,
                id: job.id,
                background_job_count: AtomicU32::new(0),
                conventions,
                hooks: policy.host_hooks(),
                is_muted: Cell::new(false),
                sinks: Mutex::new(EventSinks { report: sink, journal: job.journal }),
            }),
            fleet: CowArc::new(fleet),
            inventory_changes: InventoryChanges::default(),
            hosts,
            cluster: CowArc::new(cluster),
            policy,
            hostvars_cache: RefCell::default(),
            lock: RunLock::default(),
            limit,
            prompt_answers: BTreeMap::new(),
            remaining_plays: Vec::new(),
            changed: false,
        })
    }

    /// Runs `playbooks`. Failed and unreachable hosts are not errors, and are listed in the summary.
    pub async fn execute(mut self, playbooks: Playbooks) -> Result<RunSummary, Failure> {
        let started_at = Instant::now();
        let mut fact_cache = FactCache::open(&self.context.options.plays.config)?;
        self.announce(&playbooks.name, &playbooks.file);
        if let Some(cache) = &mut fact_cache {
            self.load_facts(cache);
        }
        let (locks, connector) = (self.lock.held.clone(), self.context.connector);
        let work = Box::pin(async {
            let result = self.run_playbook(&playbooks.playbook, &playbooks.starts).await;
            H::after_plays(&mut self, result).await
        });
        let result =
            while_renewing(RENEWAL_INTERVAL, work, async || locks.renew(connector).await).await;
        if let Some(cache) = &fact_cache {
            self.save_facts(cache);
        }
        let was_locked = !self.lock.paths(&self.hosts).is_empty();
        self.lock.release(&self.context, &mut self.hosts).await;
        let summary = self.finish(result, started_at);
        // A run with changes may have altered what a new login would get.
        for host in self.hosts.iter_mut().filter(|host| host.is_server() && !was_locked) {
            host.give_back_sessions(&self.context);
        }
        summary
    }

    /// Runs the plays. Those at the indices `starts` begin a further playbook of the command line.
    async fn run_playbook(&mut self, playbook: &Playbook, starts: &[usize]) -> Result<(), Failure> {
        self.prompt_for_vars(playbook)?;
        self.load_localhost_vars()?;
        self.check_plays(playbook)?;
        self.read_ahead(playbook);
        self.record_root_usage(playbook)?;
        H::before_plays(self, playbook).await?;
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
            if matches!(end, PlayEnd::Stop) {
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
