//! The options and the observer that every operation takes.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::risk::Risk;
use k3sup_rs_core::vault::Vault;
use k3sup_rs_inventory::{Inventory, ValidationLevel};
use k3sup_rs_runner::reach::{InventoryConnector, LoginOptions, ProgressCallback};
use k3sup_rs_runner::silence::Silence;
use k3sup_rs_runner::waiter::WaitContext;
use k3sup_rs_runner::{Library, PlayDefaults, SharedSearchPaths};
use k3sup_rs_safeguards::envelope::Envelope;
use parking_lot::Mutex;

use crate::inventory_source::{self, DEFAULT_INVENTORY};
use crate::observer::{Observer, Silent};
use crate::playbook_run::{PlaybookStart, Purpose};

/// Options that all operations share.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RunOptions {
    /// The inventory: a file, a directory, a program, a host list such as `ops@web1,web2`, or `-`
    /// for standard input.
    pub inventory: PathBuf,
    /// Further inventories, which add to the first and override its variables.
    pub more_inventories: Vec<PathBuf>,
    /// Variables that override the inventory's: `key=value`, a mapping or `@file`.
    pub extra_vars: Vec<String>,
    /// Restricts playbooks to the hosts that match this pattern.
    pub limit: Option<String>,
    /// Runs only tasks with these tags.
    pub tags: Vec<String>,
    /// Skips tasks with these tags.
    pub skip_tags: Vec<String>,
    /// Plans without changing anything.
    pub check: bool,
    /// Includes file differences in playbook events.
    pub diff: bool,
    /// Maximum number of hosts to work on in parallel.
    pub forks: usize,
    /// The value of `ansible_verbosity`.
    pub verbosity: u8,
    /// Confirms destructive steps without asking the observer. Each risk has an option of its own.
    pub assume_yes: bool,
    /// Directory of playbooks and templates that override the built-in ones.
    pub playbook_dir: Option<PathBuf>,
    /// Directory of binaries for hosts of other architectures.
    pub bin_dir: Option<PathBuf>,
    /// Takes the cluster's lock even if another operator holds it.
    pub break_lock: bool,
    /// Treatment of preflight checks.
    pub preflight: Preflight,
    /// Runs even on servers that an unfinished restore has fenced (blocked from starting).
    pub past_fence: bool,
    /// Defaults for plays, as in `ansible.cfg`.
    pub play_defaults: PlayDefaults,
    /// Search paths for the roles and collections of a user's playbook.
    pub search_paths: SharedSearchPaths,
    /// The risks that the operation may take. It refuses any other that it foresees.
    pub accepted_risks: BTreeSet<Risk>,
    /// Lets `reset` delete the snapshots in the servers' data directories.
    pub delete_snapshots: bool,
    /// Keeps a change of a node, and continues, even if it harms the applications.
    pub keep_changes: bool,
    /// The cluster that the hosts record, if `up` is to rename it or `reset` is to erase them.
    pub from_cluster: Option<String>,
    /// The file in which `up` saves its plan, instead of changing anything.
    pub save_plan: Option<PathBuf>,
    /// The file with the plan that `up` applies. If that no longer holds, `up` changes nothing.
    pub plan: Option<PathBuf>,
    /// The time by which `upgrade`, `reboot` and `os upgrade` are to be finished. They leave further nodes to the next run.
    pub deadline: Option<SystemTime>,
    /// The releases that `upgrade` installs on its way, instead of the newest of each minor version.
    pub upgrade_via: Vec<String>,
}

impl RunOptions {
    /// Returns the default options for `inventory`.
    pub fn new(inventory: impl Into<PathBuf>) -> Self {
        Self {
            inventory: inventory.into(),
            more_inventories: Vec::new(),
            extra_vars: Vec::new(),
            limit: None,
            tags: Vec::new(),
            skip_tags: Vec::new(),
            check: false,
            diff: false,
            forks: 20,
            verbosity: 0,
            assume_yes: false,
            playbook_dir: None,
            bin_dir: None,
            break_lock: false,
            preflight: Preflight::default(),
            past_fence: false,
            play_defaults: PlayDefaults::default(),
            search_paths: SharedSearchPaths::default(),
            accepted_risks: BTreeSet::new(),
            delete_snapshots: false,
            keep_changes: false,
            from_cluster: None,
            save_plan: None,
            plan: None,
            deadline: None,
            upgrade_via: Vec::new(),
        }
    }

    /// Returns the text that follows `-i` in a suggested command, such as `a.yml -i 'b c.yml'`.
    pub fn quoted_inventories(&self) -> String {
        let quote = |source: &String| shell_words::quote(source).into_owned();
        self.sources().iter().map(quote).collect::<Vec<_>>().join(" -i ")
    }

    pub(crate) fn sources(&self) -> Vec<String> {
        let paths = std::iter::once(&self.inventory).chain(&self.more_inventories);
        paths.map(|path| path.display().to_string()).collect()
    }
}

/// Treatment of the checks that run on fresh hosts before a cluster is brought up.
#[derive(Clone, Copy, Debug, Default)]
pub struct Preflight {
    /// Skips the checks.
    pub skip: bool,
    /// Continues after a failed check, unless data or quorum is at risk.
    pub force: bool,
}

/// The environment of an operation: its options and its observer.
///
/// Clones share the observer and the login, so passwords are asked for once.
#[derive(Clone)]
pub struct Context {
    /// The options.
    pub options: RunOptions,
    observer: Arc<dyn Observer>,
    login: Arc<Mutex<Option<LoginOptions>>>,
    /// The envelope of the operation in progress.
    pub(crate) envelope: Option<Arc<Envelope>>,
    /// The journal of that operation, once its first step has started it.
    pub(crate) journal: Arc<Mutex<Option<k3sup_rs_runner::Journal>>>,
    /// The servers that the operation takes for lost.
    pub(crate) left_out: Vec<String>,
    silence: Option<Arc<Silence>>,
    /// The passwords to use instead of asking the observer.
    pub(crate) vault: Option<Vault>,
}

impl WaitContext for Context {
    fn report_wait(&self, subject: &str, reason: &str) {
        self.warning(&format!("  {subject}: still waiting: {reason}"));
    }

    /// Outside a playbook, an operation is interrupted by dropping its future.
    fn should_stop(&self) -> bool {
        false
    }
}

impl Context {
    /// Creates a context that reports to `observer`.
    pub fn new(options: RunOptions, observer: impl Observer + 'static) -> Self {
        Self {
            options,
            observer: Arc::new(observer),
            login: Arc::default(),
            envelope: None,
            journal: Arc::default(),
            left_out: Vec::new(),
            silence: None,
            vault: None,
        }
    }

    /// Logs in with `login` instead of asking the observer.
    pub fn with_login(self, login: LoginOptions) -> Self {
        Self { login: Arc::new(Mutex::new(Some(login))), ..self }
    }

    /// Returns a copy whose options `change` has modified.
    pub fn with_options(&self, change: impl FnOnce(&mut RunOptions)) -> Self {
        let mut context = self.clone();
        change(&mut context.options);
        context
    }

    /// Returns a context with the same login that shows nothing, and declines every question.
    pub(crate) fn silenced(&self) -> Result<Self, Failure> {
        Ok(Self { observer: Arc::new(Silent), ..self.clone() }.with_login(self.login()?))
    }

    /// Returns the context for one command that a majority of the servers can answer. It waits only briefly for a
    /// server that is silent, and only once.
    pub(crate) fn without_silent_servers(&self) -> Self {
        Self { silence: Some(self.silence.clone().unwrap_or_default()), ..self.clone() }
    }

    /// Returns the context for a playbook that is one step of an operation which is already
    /// confirmed and under way, so that neither preflight checks nor fences may stop it.
    pub(crate) fn for_internal_step(&self, limit: Option<String>) -> Self {
        self.with_options(|options| {
            options.limit = limit;
            options.tags.clear();
            options.skip_tags.clear();
            options.check = false;
            options.assume_yes = true;
            options.preflight = Preflight { skip: true, force: true };
            options.past_fence = true;
            options.play_defaults = PlayDefaults::default();
        })
    }

    /// Refuses `--tags` and `--skip-tags` for an operation that also acts outside its playbooks,
    /// and relies on all of their tasks having run.
    pub(crate) fn refuse_tags(&self) -> Result<(), Failure> {
        if self.options.tags.is_empty() && self.options.skip_tags.is_empty() {
            return Ok(());
        }
        let message =
            "--tags and --skip-tags are not supported: no step of this command is optional";
        Err(Failure::new(ExitCode::BadInput, message).hint("omit the tags"))
    }

    /// Refuses `--limit` and tags for an operation that must change all nodes, for `reason`.
    pub(crate) fn refuse_selection(&self, reason: &str) -> Result<(), Failure> {
        if self.options.limit.is_some() {
            let message = format!("--limit is not supported: {reason}");
            return Err(Failure::new(ExitCode::BadInput, message).hint("omit --limit"));
        }
        self.refuse_tags()
    }

    /// Returns the observer.
    pub(crate) fn observer(&self) -> &dyn Observer {
        self.observer.as_ref()
    }

    /// Reports progress to the observer.
    pub(crate) fn progress(&self, message: &str) -> Result<(), Failure> {
        self.observer.progress(message)
    }

    /// Reports a warning to the observer.
    pub(crate) fn warning(&self, message: &str) {
        self.observer.warning(message);
    }

    /// Returns the result of a read that the command can do without. If it has failed, warns of the
    /// `consequence` and of the cause.
    pub(crate) fn or_warn<T>(
        &self,
        read: Result<T, impl Into<Failure>>,
        consequence: &str,
    ) -> Option<T> {
        let warn =
            |error: Failure| self.warning(&format!("warning: {consequence}: {}", error.message));
        read.map_err(|error| warn(error.into())).ok()
    }

    /// Asks the observer for confirmation, unless the options give it in advance.
    pub(crate) fn confirm(&self, question: &str) -> Result<(), Failure> {
        if self.options.assume_yes { Ok(()) } else { self.observer.confirm(question) }
    }

    /// Fails unless the user accepts `harm`. A check, and an operation that is not to ask, end as an
    /// unattended one would.
    pub(crate) fn require_consent(&self, harm: Problem) -> Result<(), Failure> {
        let may_ask = !self.options.check && !self.options.assume_yes;
        let ask = |question: &str| may_ask.then(|| self.ask(question, true)).flatten();
        let note = |note| self.warning(&format!("warning: {note}"));
        harm.require_consent(&self.options.accepted_risks, ask, note)
    }

    /// Returns the user's answer to `question`, if there is somebody to ask.
    pub(crate) fn ask(&self, question: &str, echo: bool) -> Option<String> {
        let (options, purpose) = (&self.options, Purpose::Tend);
        let start = PlaybookStart { options, purpose, is_ad_hoc: false, is_validation: true };
        self.observer.playbook_started(&start).ask(question, echo)
    }

    /// Returns the login, asking the observer the first time.
    pub fn login(&self) -> Result<LoginOptions, Failure> {
        let mut cached = self.login.lock();
        match &*cached {
            Some(login) => Ok(login.clone()),
            None => Ok(cached.insert(self.observer.login()?).clone()),
        }
    }

    /// Returns a connector to the hosts of `inventory` that reports no progress and leaves stopped
    /// lab hosts (hosts simulated on the control node) stopped.
    pub fn connector(&self, inventory: &Inventory) -> Result<InventoryConnector, Failure> {
        let connector =
            InventoryConnector::new(inventory, &self.login()?, false, Arc::new(|_, _| {}));
        Ok(connector
            .with_binaries(self.options.bin_dir.as_deref())
            .with_silence(self.silence.clone()))
    }

    /// Returns a connector that starts stopped lab hosts, except those that are left out.
    pub(crate) fn starting_connector(
        &self,
        inventory: &Inventory,
        on_progress: ProgressCallback,
    ) -> Result<InventoryConnector, Failure> {
        let connector = InventoryConnector::new(inventory, &self.login()?, true, on_progress);
        let connector = connector.with_binaries(self.options.bin_dir.as_deref());
        Ok(connector.with_silence(self.silence.clone()).leaving_out(&self.left_out))
    }

    /// Reads and validates the inventory of the cluster.
    pub fn inventory(&self) -> Result<Inventory, Failure> {
        self.read_inventory(ValidationLevel::Cluster)
    }

    /// Reads the inventory and validates it to the given level.
    pub fn read_inventory(&self, level: ValidationLevel) -> Result<Inventory, Failure> {
        self.read_sources(&self.options.sources(), level)
    }

    /// Reads the inventory for a playbook with `purpose`. `Purpose::Own` is a user's playbook,
    /// whose inventory need not describe a cluster.
    pub fn inventory_for(&self, purpose: Purpose) -> Result<Inventory, Failure> {
        match purpose {
            Purpose::Own => self.read_sources(&self.existing_sources()?, ValidationLevel::Hosts),
            _ => self.inventory(),
        }
    }

    /// Returns the inventories without the missing files, because a playbook for the control node
    /// alone needs none.
    fn existing_sources(&self) -> Result<Vec<String>, Failure> {
        let (missing, existing): (Vec<_>, Vec<_>) =
            self.options.sources().into_iter().partition(|it| inventory_source::is_missing(it));
        let is_unnamed = existing.is_empty() && missing == [DEFAULT_INVENTORY];
        let config = &self.options.play_defaults.config;
        let is_fatal = (existing.is_empty() && config.flag("INVENTORY_UNPARSED_IS_FAILED"))
            || (!is_unnamed && config.flag("INVENTORY_ANY_UNPARSED_IS_FAILED"));
        for source in missing {
            let message = format!("the inventory {source} does not exist");
            if is_fatal {
                return Err(Failure::new(ExitCode::BadInput, message).hint("name one with -i"));
            } else if !is_unnamed {
                let rest = if existing.is_empty() { "; only localhost is available" } else { "" };
                self.warning(&format!("warning: {message}{rest}"));
            }
        }
        Ok(existing)
    }

    fn read_sources(
        &self,
        sources: &[String],
        level: ValidationLevel,
    ) -> Result<Inventory, Failure> {
        // Only a user's playbook has `group_vars` and `host_vars` next to it.
        let playbook_dir =
            self.options.playbook_dir.as_deref().filter(|_| level == ValidationLevel::Hosts);
        let vault = self.vault.clone().map_or_else(|| self.observer.vault(), Ok)?;
        let config = &self.options.play_defaults.config;
        inventory_source::read_with(
            config,
            sources,
            &self.options.extra_vars,
            vault,
            playbook_dir,
            level,
        )
    }

    /// Returns the playbooks and templates available to a playbook with `purpose`.
    pub fn library(&self, purpose: Purpose) -> Library {
        let current_dir = std::env::current_dir().unwrap_or_else(|_| PathBuf::from("."));
        let library = Library::new(
            &k3sup_rs_safeguards::BUILT_INS,
            self.options.playbook_dir.as_deref(),
            &current_dir,
        );
        match purpose {
            Purpose::Own => library.user_defined().with_shared(self.options.search_paths.clone()),
            _ => library,
        }
    }
}
