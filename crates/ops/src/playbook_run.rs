//! Runs a built-in playbook or a user's playbook on an inventory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::yaml::report;
use k3sup_rs_inventory::Inventory;
use k3sup_rs_runner::event::{ChangePlan, Event, EventSink};
use k3sup_rs_runner::reach::{InventoryConnector, ProgressCallback, fleet};
use k3sup_rs_runner::{Fleet, Job, Library, Options, RunSummary, inspect_run, list};
use k3sup_rs_safeguards::Phase;
use k3sup_rs_safeguards::envelope::{OperationSpec, Participation, Reviewer, execute};
use k3sup_rs_safeguards::token::TokenPolicy;
use k3sup_rs_ssh::Progress;
use parking_lot::Mutex;

use crate::context::{Context, RunOptions};
use crate::observer::Discard;
use crate::preflight::read_only_job;
use crate::snapshot::safety::SnapshotBeforeChange;
use crate::token::{LocalTokens, RunToken};
use crate::{journal, operation, snapshot};

/// The purpose of a playbook run. The name cannot tell: a user's playbook may be `site.yml` too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Brings a cluster up.
    Up,
    /// Removes nodes.
    Reset {
        /// All nodes are removed, so no cluster remains.
        whole: bool,
    },
    /// Changes a running cluster: restart, upgrade, remove, replace.
    Tend,
    /// Tests the loss of quorum, which the safety check otherwise prevents.
    LoseQuorum,
    /// Runs a user's playbook.
    Own,
}

/// A sink that receives every event of a playbook before the observer does.
pub type EventListener = Arc<Mutex<dyn EventSink>>;

/// Describes a playbook that is about to run, for [`Observer::playbook_started`](crate::Observer::playbook_started).
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct PlaybookStart<'a> {
    /// The options of this run.
    pub options: &'a RunOptions,
    /// The purpose of this run.
    pub purpose: Purpose,
    /// The playbook is an ad hoc command, whose results go to a listener.
    pub is_ad_hoc: bool,
    /// The run only validates settings, so it is of interest only if it fails.
    pub is_validation: bool,
}

/// The result of a playbook that ran to its end, possibly with failed hosts.
pub struct PlaybookOutcome {
    /// The failed and unreachable hosts, and whether anything changed.
    pub summary: RunSummary,
    /// The inventory that the playbook ran on.
    pub inventory: Inventory,
    /// The connector to its hosts.
    pub reach: InventoryConnector,
}

/// A request to run one playbook.
#[must_use]
pub struct PlaybookRun<'a> {
    name: &'a str,
    purpose: Purpose,
    phases: Vec<Phase>,
    /// The command that the playbook is, unless it runs as a step of another.
    command: Option<&'static OperationSpec>,
    checks_quorum: bool,
    inventory: Option<Inventory>,
    token: Option<Secret>,
    listener: Option<EventListener>,
    reviewer: Option<Reviewer>,
    text: Option<String>,
    is_validation: bool,
    keeps_sessions: bool,
}

impl<'a> PlaybookRun<'a> {
    /// Requests the playbook `name`, for example `site.yml`, with the checks that `purpose` needs.
    pub fn new(name: &'a str, purpose: Purpose) -> Self {
        Self {
            name,
            purpose,
            phases: match purpose {
                Purpose::Up => OperationSpec::UP.phases(),
                Purpose::Reset { .. } | Purpose::Tend | Purpose::LoseQuorum => {
                    Phase::MAINTENANCE.to_vec()
                }
                Purpose::Own => Vec::new(),
            },
            command: (purpose == Purpose::Up).then_some(OperationSpec::UP),
            checks_quorum: !matches!(purpose, Purpose::Reset { whole: true } | Purpose::LoseQuorum),
            inventory: None,
            token: None,
            listener: None,
            reviewer: None,
            text: None,
            is_validation: false,
            keeps_sessions: false,
        }
    }

    /// Requests the built-in playbook `name`, with the phases [`Phase::MAINTENANCE`].
    pub(crate) fn maintenance(name: &'a str) -> Self {
        Self::new(name, Purpose::Tend)
    }

    /// Requests the built-in playbook `name`. The phases of `spec` run even if the user overrides it.
    pub(crate) fn of(spec: &OperationSpec, name: &'a str) -> Self {
        Self { phases: spec.phases(), ..Self::maintenance(name) }
    }

    /// Declares that the inventory was generated in order to add one host. It then neither names the
    /// cluster nor is recorded.
    pub fn with_generated_inventory(self) -> Self {
        Self { command: Some(OperationSpec::JOIN), ..self }
    }

    /// Lets the playbook stop any number of servers.
    pub(crate) fn without_quorum_check(self) -> Self {
        Self { checks_quorum: false, ..self }
    }

    /// Requests an ad hoc playbook given as `text`. It runs without the cluster's lock.
    pub fn ad_hoc(name: &'a str, text: String) -> Self {
        Self { text: Some(text), ..Self::new(name, Purpose::Own) }
    }

    /// Runs on `inventory` instead of reading the one in the options.
    pub fn on(self, inventory: Inventory) -> Self {
        Self { inventory: Some(inventory), ..self }
    }

    /// Uses `token` instead of the one that the servers have.
    pub fn with_token(self, token: Secret) -> Self {
        Self { token: Some(token), ..self }
    }

    /// Also passes every event to `listener`.
    pub fn with_listener(self, listener: EventListener) -> Self {
        Self { listener: Some(listener), ..self }
    }

    /// Shows the plan to `reviewer` before anything is changed.
    pub(crate) fn with_reviewer(self, reviewer: Option<Reviewer>) -> Self {
        Self { reviewer, ..self }
    }

    /// Tells the observer that the run only validates settings.
    pub(crate) fn validation_only(self) -> Self {
        Self { is_validation: true, ..self }
    }

    /// Declares that the caller uses [`PlaybookOutcome::reach`] at once, so that it needs no new login.
    pub(crate) fn keeping_sessions(self) -> Self {
        Self { keeps_sessions: true, ..self }
    }

    /// Runs the playbook and applies [`ensure_success`] to its summary.
    pub async fn run_to_success(self, context: &Context) -> Result<PlaybookOutcome, Failure> {
        let outcome = self.run(context).await?;
        ensure_success(&outcome.summary, context.options.check)?;
        Ok(outcome)
    }

    /// Runs the playbook. Failed and unreachable hosts are not an error: see [`ensure_success`].
    ///
    /// Stopped lab hosts (hosts simulated on the control node) are started.
    pub async fn run(self, context: &Context) -> Result<PlaybookOutcome, Failure> {
        let Self {
            name,
            purpose,
            phases,
            command,
            checks_quorum,
            inventory,
            token,
            listener,
            reviewer,
            text,
            is_validation,
            keeps_sessions,
        } = self;
        let options = &context.options;
        let inventory = inventory.map_or_else(|| context.inventory_for(purpose), Ok)?;
        let mut library = context.library(purpose);
        let start = PlaybookStart { options, purpose, is_ad_hoc: text.is_some(), is_validation };
        if let Some(text) = text {
            library = library.with_playbook(name, text);
        }
        let warnings = validate(&library, name, &inventory, &start)?;
        let local_tokens = LocalTokens::new(&inventory, options.check || start.is_ad_hoc)?;
        let mut policy = RunToken::new(local_tokens, &inventory, purpose);
        let enclosing = context.envelope.as_ref().map(|it| it.spec.command);
        policy.only_removes =
            purpose == Purpose::Tend && enclosing == Some(OperationSpec::REMOVE.command);
        let policy = token.is_none().then_some(policy);
        let token = token.or_else(|| inventory.token.clone()).unwrap_or_default();
        let sink = Arc::new(Mutex::new(context.observer().playbook_started(&start)));
        let mut sink = SharedSink { sink, listener };
        for message in warnings {
            sink.event(&Event::Warning { message });
        }
        let connector = context.starting_connector(&inventory, connection_events(sink.clone()))?;
        let connector = if keeps_sessions { connector.keeping_sessions() } else { connector };
        // `stamp` is the run's start time in seconds since the Unix epoch.
        let (id, stamp) = journal::new_run_id();
        let journal = (!options.check)
            .then(|| {
                journal::start(
                    &id,
                    k3sup_rs_safeguards::command_name(&library, name),
                    context,
                    &inventory,
                )
            })
            .transpose()?;
        let interrupted = Arc::new(AtomicBool::new(false));
        let watcher = tokio::spawn(context.observer().watch_interrupts(Arc::clone(&interrupted)));
        let mut own = command
            .filter(|_| context.envelope.is_none())
            .map(|spec| operation::envelope(context, spec, &inventory));
        if let Some(envelope) = &mut own {
            envelope.id.clone_from(&id);
            envelope.reviewer = reviewer;
        }
        let snapshot = own.as_ref().map(|envelope| SnapshotBeforeChange { context, envelope });
        let participation = match &snapshot {
            Some(snapshot) => Some(Participation::Owner(snapshot.envelope, snapshot)),
            None => context.envelope.as_deref().map(Participation::Step),
        };
        let job = Job {
            playbook: name,
            library,
            fleet: fleet(&inventory, token),
            options: Options { ends_cluster: !checks_quorum, ..runner_options(&start) },
            connector: &connector,
            journal,
            id,
            stamp,
            interrupted: Arc::clone(&interrupted),
        };
        let token_policy = policy.as_ref().map(|policy| policy as &dyn TokenPolicy);
        let summary = execute(job, participation, &phases, token_policy, &mut sink).await;
        watcher.abort();
        let _ = watcher.await;
        // A run that fails on its manifests or applications has created the cluster all the same.
        let has_run = summary.as_ref().err().is_none_or(|it| it.code == ExitCode::HostFailed);
        let stored = policy.filter(|_| has_run).map_or(Ok(()), |policy| {
            policy.finish(&|message| context.warning(&format!("warning: {message}")))
        });
        let summary = summary?;
        stored?;
        // The signal came during the last task, and the command has further steps.
        if context.envelope.is_some() && interrupted.load(Ordering::Relaxed) {
            return Err(Failure::new(ExitCode::Interrupted, "interrupted")
                .hint("run the same command again to complete the remaining steps"));
        }
        if let Some(envelope) = own.as_ref().filter(|_| ensure_success(&summary, false).is_ok()) {
            operation::report_goal(context, envelope);
        }
        Ok(PlaybookOutcome { summary, inventory, reach: connector })
    }
}

/// Runs `run` in check mode without any output, and returns whether a run has work to do.
///
/// Invalid settings, missing releases and impossible drains are errors. A failed or unreachable host counts as
/// work, so that the real run reports it.
pub(crate) async fn has_work(
    run: &PlaybookRun<'_>,
    context: &Context,
    inventory: &Inventory,
    connector: &InventoryConnector,
) -> Result<bool, Failure> {
    let PlaybookRun { name, purpose, ref phases, .. } = *run;
    let options = &context.options;
    let start = PlaybookStart { options, purpose, is_ad_hoc: false, is_validation: true };
    let job = Job {
        playbook: name,
        library: context.library(purpose),
        options: Options { check: true, diff: false, ..runner_options(&start) },
        ..read_only_job(inventory, None, connector)
    };
    let participation = context.envelope.as_deref().map(Participation::Step);
    let summary = execute(job, participation, phases, None, &mut Discard).await?;
    Ok(ensure_success(&summary, true).is_err())
}

/// Checks the playbook `name` and its inputs without contacting a host. Returns the warnings.
fn validate(
    library: &Library,
    name: &str,
    inventory: &Inventory,
    start: &PlaybookStart<'_>,
) -> Result<Vec<String>, Failure> {
    let hosts = fleet(inventory, Secret::default());
    let mut warnings = inspect_run(library, name, &hosts, &runner_options(start))?;
    if start.purpose != Purpose::Own || start.is_ad_hoc {
        warnings.extend(require_known_tags(library, name, &hosts, start)?);
    }
    if start.purpose == Purpose::Up {
        require_servers(inventory)?;
        snapshot::settings(inventory)?;
    }
    Ok(report(&inventory.warnings).lines().map(str::to_owned).chain(warnings).collect())
}

fn runner_options(start: &PlaybookStart<'_>) -> Options {
    let PlaybookStart { options, purpose, is_ad_hoc, .. } = *start;
    Options {
        check: options.check,
        diff: options.diff,
        forks: options.forks,
        tags: options.tags.clone(),
        skip_tags: options.skip_tags.clone(),
        verbosity: options.verbosity,
        break_lock: options.break_lock,
        unlocked: is_ad_hoc,
        ends_cluster: false,
        // A fence marks a server with an unfinished restore, and blocks other runs. A reset ignores
        // it, because it deletes the data anyway.
        past_fence: options.past_fence || matches!(purpose, Purpose::Reset { .. }),
        limit: options.limit.clone(),
        skip_preflight: options.preflight.skip,
        force: options.preflight.force,
        plays: options.play_defaults.clone(),
    }
}

/// Refuses a tag that no task has, with which a command would do nothing and report success, or
/// act on hosts that it was meant to spare. Returns warnings about other such tags.
fn require_known_tags(
    library: &Library,
    playbook: &str,
    hosts: &Fleet,
    start: &PlaybookStart<'_>,
) -> Result<Vec<String>, Failure> {
    let is_own_name = |tag: &&String| !matches!(tag.as_str(), "all" | "tagged" | "untagged");
    let mut warnings = Vec::new();
    for (flag, tags) in [("--tags", &start.options.tags), ("--skip-tags", &start.options.skip_tags)]
    {
        for tag in tags.iter().filter(is_own_name) {
            let options = Options { tags: vec![tag.clone()], ..Options::default() };
            let plays = list(library, playbook, hosts, &options)?;
            if plays.iter().flat_map(|play| &play.tasks).any(|task| task.tags.contains(tag)) {
                continue;
            }
            let message = format!("{flag}: no task of {playbook} has the tag `{tag}`");
            let names_hosts =
                hosts.groups.contains_key(tag) || hosts.hosts.iter().any(|it| it.name == *tag);
            if flag == "--tags" || names_hosts || matches!(start.purpose, Purpose::Reset { .. }) {
                return Err(Failure::new(ExitCode::BadInput, message)
                    .hint(format!("omit {flag}; to select hosts, use --limit")));
            }
            warnings.push(message);
        }
    }
    Ok(warnings)
}

/// Refuses an inventory without servers, whose agents would wait forever.
pub(crate) fn require_servers(inventory: &Inventory) -> Result<(), Failure> {
    if inventory.servers().next().is_some() {
        return Ok(());
    }
    let message = "no host is in the group `servers`: a cluster needs at least one server";
    let message = match inventory.hosts.first() {
        Some(host) => host.mark.finding(message).to_string(),
        None => format!("{}: {message}", inventory.file),
    };
    Err(Failure::new(ExitCode::BadInput, message)
        .hint("add the group `servers`; three servers survive the loss of one"))
}

/// A sink that the runner and the connections share.
#[derive(Clone)]
struct SharedSink {
    sink: Arc<Mutex<Box<dyn EventSink>>>,
    listener: Option<EventListener>,
}

impl EventSink for SharedSink {
    fn event(&mut self, event: &Event) {
        if let Some(listener) = &self.listener {
            listener.lock().event(event);
        }
        self.sink.lock().event(event);
    }

    fn task_tags(&mut self, tags: &[String]) {
        if let Some(listener) = &self.listener {
            listener.lock().task_tags(tags);
        }
        self.sink.lock().task_tags(tags);
    }

    fn result_fields(&mut self, fields: &serde_json::Value, is_message: bool) {
        self.sink.lock().result_fields(fields, is_message);
    }

    fn waiting(&mut self, host: &str, reason: &str) {
        self.sink.lock().waiting(host, reason);
    }

    fn plan(&mut self, plan: &ChangePlan) {
        self.sink.lock().plan(plan);
    }

    fn aborted(&mut self) {
        self.sink.lock().aborted();
    }

    fn ask(&mut self, question: &str, echo: bool) -> Option<String> {
        self.sink.lock().ask(question, echo)
    }
}

/// Returns a callback that turns the progress of connections into events.
fn connection_events(sink: SharedSink) -> ProgressCallback {
    Arc::new(move |host, progress| {
        let host = host.to_owned();
        let stage = |stage: &str| Event::Connect { host: host.clone(), stage: stage.to_owned() };
        let event = match progress {
            Progress::Connecting => stage("connecting"),
            Progress::Answered => return,
            Progress::Ready => stage("connected"),
            Progress::Pushing { sent, total } => {
                Event::Upload { host, done_bytes: sent, total_bytes: total }
            }
            Progress::Learned { fingerprint } => Event::Warning {
                message: format!("{host}: added its host key to the known hosts: {fingerprint}"),
            },
            Progress::Warning(message) => Event::Warning { message: format!("{host}: {message}") },
        };
        sink.clone().event(&event);
    })
}

/// Returns an error if a host failed or was unreachable, or if a run in `check` mode found changes.
pub fn ensure_success(summary: &RunSummary, check: bool) -> Result<(), Failure> {
    if !summary.failed.is_empty() {
        let message = format!("the playbook failed on {}", summary.failed.join(", "));
        return Err(Failure::new(ExitCode::HostFailed, message)
            .hint("fix the errors above and run the same command again"));
    }
    if !summary.unreachable.is_empty() {
        let message = format!("cannot reach {}", summary.unreachable.join(", "));
        return Err(Failure::new(ExitCode::Unreachable, message)
            .hint("all steps that were possible have been completed; run the same command again"));
    }
    if check && summary.changed {
        return Err(Failure::new(ExitCode::WouldChange, "a run would change something"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Answering;

    impl EventSink for Answering {
        fn event(&mut self, _: &Event) {}

        fn ask(&mut self, question: &str, _: bool) -> Option<String> {
            Some(format!("answer to {question}"))
        }
    }

    #[test]
    fn a_playbooks_prompt_reaches_the_observers_sink() {
        let mut sink =
            SharedSink { sink: Arc::new(Mutex::new(Box::new(Answering))), listener: None };
        assert_eq!(sink.ask("name?", true).as_deref(), Some("answer to name?"));
    }
}
