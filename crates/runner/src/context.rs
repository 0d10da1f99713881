//! The state that all hosts of a run share while they are processed concurrently.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use k3sup_rs_ansible::playbook::{Playbook, Setting, SpannedText};
use k3sup_rs_cluster::logs::mask_configuration;
use k3sup_rs_core::error::Failure;
use k3sup_rs_inventory::config::Config;
use k3sup_rs_ssh::{RemoteError, Session};
use k3sup_rs_template::{Engine, LookupContext};
use parking_lot::Mutex;

use super::RunSummary;
use super::event::{Event, EventSink, TaskResult};
use super::journal::{Journal, JournalFooter};
use crate::conventions::Conventions;
use crate::files::library::Library;
use crate::hooks::HostHooks;
use crate::hosts::fleet::FleetHost;
use crate::variables::mask::Masker;

/// Opens sessions on hosts.
pub trait Connector: Send + Sync {
    /// Opens a session on `host`, as `become_user` if given, otherwise as the login user.
    fn connect<'a>(
        &'a self,
        host: &'a FleetHost,
        become_user: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Box<dyn Session>, RemoteError>>;

    /// Takes back a session of `become_user` on `host` that a run no longer needs.
    fn give_back(&self, _host: &str, _become_user: Option<String>, _session: Box<dyn Session>) {}

    /// Lets `duration` pass on the hosts. Simulated hosts may need less real time for that.
    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(duration))
    }
}

/// The options of a run.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Whether to run in check mode, which changes nothing.
    pub check: bool,
    /// Whether to show diffs of changed files.
    pub diff: bool,
    /// The number of hosts to process concurrently. 0 means all.
    pub forks: usize,
    /// Run only tasks with one of these tags, plus those tagged `always`. If empty, run all tasks.
    pub tags: Vec<String>,
    /// Skip tasks with any of these tags.
    pub skip_tags: Vec<String>,
    /// The verbosity level.
    pub verbosity: u8,
    /// Whether to take the lock even if another run holds it.
    pub break_lock: bool,
    /// Whether to make changes without the operation lock, which allows several such runs at once.
    /// A change that affects quorum still takes it.
    pub unlocked: bool,
    /// Whether to skip the quorum check, because the operation destroys the cluster.
    pub ends_cluster: bool,
    /// Whether to proceed on fenced hosts, because this run is part of the operation that set the
    /// fence or destroys the cluster. A fence is the marker file that an unfinished restore leaves
    /// on a server.
    pub past_fence: bool,
    /// The pattern that limits the run's hosts.
    pub limit: Option<String>,
    /// Whether to skip the preflight checks on hosts where a node will be started.
    pub skip_preflight: bool,
    /// Whether to proceed despite failed checks that can be overridden.
    pub force: bool,
    /// The default settings for plays.
    pub plays: PlayDefaults,
}

/// The default settings for plays, from the command line or `ansible.cfg`.
#[derive(Clone, Debug, Default)]
pub struct PlayDefaults {
    /// Whether tasks run as another user.
    pub becomes: bool,
    /// The user to become, which defaults to root.
    pub become_user: Option<String>,
    /// Whether handlers also run on failed hosts.
    pub force_handlers: bool,
    /// The connection type for hosts whose variables do not specify one.
    pub connection: Option<String>,
    /// Skip all tasks before the first one with this name.
    pub start_at: Option<String>,
    /// The path of the `ansible.cfg` that was read.
    pub config_file: Option<String>,
    /// The format string for `ansible_managed`.
    pub managed: Option<String>,
    /// The privilege escalation method, which defaults to `sudo`.
    pub become_method: Option<String>,
    /// The playbooks to run after the first. They see its facts and variables.
    pub later_playbooks: Vec<std::path::PathBuf>,
    /// Whether to clear the cached facts of all hosts first.
    pub flush_cache: bool,
    /// Ansible's configuration.
    pub config: Arc<Config>,
}

impl PlayDefaults {
    /// Applies these defaults to the plays of `playbook`.
    pub(super) fn apply_to(&self, playbook: &mut Playbook) {
        for play in &mut playbook.plays {
            play.force_handlers |= self.force_handlers;
            let inherited = &mut play.inherited;
            for (setting, is_enabled) in [
                (&mut inherited.become_, self.becomes),
                (&mut inherited.no_log, self.config.flag("DEFAULT_NO_LOG")),
                (&mut inherited.any_errors_fatal, self.config.flag("ANY_ERRORS_FATAL")),
            ] {
                if is_enabled {
                    setting.get_or_insert(Setting::Is(true));
                }
            }
            let timeout = self.config.integer("TASK_TIMEOUT").and_then(|it| it.try_into().ok());
            if let Some(seconds @ 1..) = timeout {
                inherited.timeout.get_or_insert(Setting::Is(seconds));
            }
            let text = |text: &String| SpannedText { text: text.clone(), mark: play.mark.clone() };
            for (setting, default) in [
                (&mut inherited.become_user, &self.become_user),
                (&mut inherited.become_method, &self.become_method),
                (&mut inherited.become_exe, &self.config.text("DEFAULT_BECOME_EXE")),
                (&mut inherited.become_flags, &self.config.text("DEFAULT_BECOME_FLAGS")),
                (&mut inherited.connection, &self.connection),
            ] {
                *setting = setting.take().or_else(|| default.as_ref().map(text));
            }
        }
    }
}

/// The state shared by all hosts of a run.
pub struct RunContext<'a> {
    /// The run's options.
    pub options: Options,
    /// The template engine.
    pub engine: Engine,
    /// The control node, which collects the warnings of lookups.
    pub(super) control_node: Option<Arc<dyn LookupContext>>,
    /// The playbooks and templates.
    pub library: Library,
    /// The connector that opens sessions.
    pub connector: &'a dyn Connector,
    /// Hides the secrets in what is shown.
    pub masker: Masker,
    /// Whether the user has interrupted the run.
    pub interrupted: Arc<AtomicBool>,
    /// The run's unique ID.
    pub id: String,
    /// The number of background tasks started so far.
    pub(super) background_job_count: AtomicU32,
    /// The departures of the playbook from Ansible's semantics.
    pub conventions: Conventions,
    /// The hooks for the work on one host.
    pub hooks: Box<dyn HostHooks + 'a>,
    /// Whether events are dropped, because a later run repeats them.
    pub is_muted: Cell<bool>,
    /// The destinations of events.
    pub sinks: Mutex<EventSinks<'a>>,
}

/// The destinations of events.
pub struct EventSinks<'a> {
    /// The report for the user.
    pub report: &'a mut dyn EventSink,
    pub(super) journal: Option<Journal>,
}

impl RunContext<'_> {
    /// Sends `event` to the journal and the report.
    pub fn emit(&self, event: &Event) {
        if self.is_muted.get() {
            return;
        }
        let mut sinks = self.sinks.lock();
        // Write the journal first, so that anything the user has seen is recorded.
        if let Some(journal) = &mut sinks.journal {
            journal.event(event);
        }
        sinks.report.event(event);
    }

    /// Prompts the user.
    pub fn prompt(&self, question: &str, echo: bool) -> Option<String> {
        self.sinks.lock().report.ask(&self.masker.mask(question), echo)
    }

    /// Appends the run's outcome to its journal.
    pub(super) fn write_journal_footer(&self, result: &Result<RunSummary, Failure>) {
        let footer = match result {
            Ok(summary) => JournalFooter::from_summary(summary),
            Err(failure) => {
                let message = self.masker.mask(&failure.message);
                JournalFooter { exit: failure.code as u8, message: Some(message) }
            }
        };
        if let Some(journal) = &mut self.sinks.lock().journal {
            journal.end(&footer);
        }
    }

    /// Shows `message` without its secrets.
    pub fn warn(&self, message: impl Into<String>) {
        self.emit(&Event::Warning { message: self.masker.mask(&message.into()) });
    }

    /// Reports that lookups have warned, without the text, which may name their arguments.
    pub(super) fn hide_lookup_warnings(&self) {
        if self.control_node.as_ref().is_some_and(|node| !node.take_warnings().is_empty()) {
            self.warn("a lookup has a warning, which is hidden: no_log is set");
        }
    }

    pub(super) fn emit_result(&self, mut result: TaskResult) {
        for warning in self.control_node.iter().flat_map(|node| node.take_warnings()) {
            self.warn(warning);
        }
        let mask = |text: &mut Option<String>| {
            if let Some(text) = text {
                *text = self.masker.mask(text);
            }
        };
        mask(&mut result.message);
        mask(&mut result.hint);
        result.diff = result.diff.as_deref().map(mask_configuration);
        mask(&mut result.diff);
        mask(&mut result.item);
        for reason in &mut result.reasons {
            *reason = self.masker.mask(reason);
        }
        result.task = self.masker.mask(&result.task);
        self.emit(&Event::Result(Box::new(result)));
    }

    /// Returns a new ID for a background task.
    pub(super) fn next_job_id(&self) -> String {
        format!("{}.{}", self.id, self.background_job_count.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns whether the user has interrupted the run.
    pub fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Relaxed)
    }

    /// Runs `tasks`, one future per host, with as much concurrency as the options allow.
    pub async fn for_all_hosts<F: Future>(&self, tasks: impl Iterator<Item = F>) -> Vec<F::Output> {
        futures::stream::iter(tasks).buffer_unordered(self.concurrency(1).min(4096)).collect().await
    }

    /// Returns the number of hosts to process concurrently, which is at least `minimum`.
    pub fn concurrency(&self, minimum: usize) -> usize {
        match self.options.forks {
            0 => usize::MAX,
            forks => forks.max(minimum).max(1),
        }
    }
}
