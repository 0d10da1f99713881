//! The input and output types of modules.

use std::collections::BTreeSet;

use bytes::Bytes;
use k3sup_rs_protocol::{Change, ChangeResult, Read};
use k3sup_rs_template::Trust;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value as Json};

use super::coerce::{self, CoercingDeserializer};
use super::diff::Diff;
pub use super::host_state::HostState;
pub(super) use super::host_state::{digest_read, path_read, unexpected_response};
pub use super::wait_condition::{Wait, WaitCondition};

/// The definition of a module, an entry of the module table.
#[derive(Debug)]
pub struct ModuleSpec {
    /// The module name.
    pub name: &'static str,
    /// The names of the accepted arguments.
    pub keys: &'static [&'static str],
    /// The required arguments. `a|b` requires one of the two.
    pub required: &'static [&'static str],
    /// The argument that a free-form string sets.
    pub free_form: Option<&'static str>,
    /// Whether any key is accepted as an argument, as in `set_fact`.
    pub any_key: bool,
    /// The arguments that are expressions, which are evaluated instead of rendered.
    pub expressions: &'static [&'static str],
    /// Returns the reads for the arguments known so far. An unnecessary read is cheap, while a
    /// missing one costs a round trip.
    pub observe: fn(&Map<String, Json>) -> Vec<Read>,
    /// Computes the plan.
    pub plan: fn(&ModuleInput, &HostState) -> Result<ModulePlan, PlanError>,
    /// Adds the outcome of the changes, such as a command's output, to the result. Any `changed`
    /// and `failed` that it sets take precedence.
    pub conclude: fn(&ModuleInput, &mut Map<String, Json>, &[ChangeResult]),
}

/// Returns a [`ModuleSpec`] with defaults for the optional fields.
pub(super) const fn module_spec(
    name: &'static str,
    keys: &'static [&'static str],
    required: &'static [&'static str],
    observe: fn(&Map<String, Json>) -> Vec<Read>,
    plan: fn(&ModuleInput, &HostState) -> Result<ModulePlan, PlanError>,
) -> ModuleSpec {
    ModuleSpec {
        name,
        keys,
        required,
        free_form: None,
        any_key: false,
        expressions: &[],
        observe,
        plan,
        conclude: no_conclusion,
    }
}

pub(super) fn no_conclusion(_: &ModuleInput, _: &mut Map<String, Json>, _: &[ChangeResult]) {}

pub(super) fn no_reads(_: &Map<String, Json>) -> Vec<Read> {
    Vec::new()
}

/// The rendered arguments and context of one module invocation on one host.
#[derive(Clone, Debug, Default)]
pub struct ModuleInput {
    /// The arguments.
    pub args: Map<String, Json>,
    /// The names of the arguments that contain a secret.
    pub secrets: BTreeSet<String>,
    /// Names of arguments whose values are trusted; any other may hold data from a host.
    pub trusted: BTreeSet<String>,
    /// The content of the `src` file on the control node, rendered if it is a template.
    pub content: Option<Bytes>,
    /// The `src` file on the control node, if it is too large to load into memory.
    pub local: Option<LocalFile>,
    /// The files in the `src` directory on the control node.
    pub tree: Option<LocalTree>,
    /// The Python module to run, with its dependencies.
    pub python: Option<PythonModule>,
    /// The task's environment.
    pub environment: Vec<(String, String)>,
    /// The host's name in the inventory.
    pub host: String,
    /// Whether the host is the control node.
    pub is_here: bool,
    /// The user that the task becomes, or `None` for the login user.
    pub user: Option<String>,
    /// Whether the playbook is user-supplied instead of built in. Such a playbook gets Ansible's
    /// behaviour: it may put a secret where others can read it, `package` uses the full `apt` and
    /// `dnf` modules, and stopping a missing service fails.
    pub ones_own: bool,
    /// Whether this is check mode, which reports changes without making them.
    pub check: bool,
    /// Whether a diff is requested.
    pub diff: bool,
    /// The verbosity level: the number of `-v` flags.
    pub verbosity: u8,
    /// The Python interpreter that the inventory sets for the host.
    pub interpreter: Option<String>,
    /// The permission bits of the `src` file on the control node.
    pub local_mode: Option<u32>,
    /// Whether the task registers its result. Otherwise fields that cost time may be left out.
    pub is_registered: bool,
    /// The SHA-1 hash of [`Self::local`] in hex, if the task verifies or registers it.
    pub local_sha1: Option<String>,
    /// The absolute directory in which commands run and relative paths start, or `None` for the
    /// directory in which the login starts.
    pub working_directory: Option<String>,
}

/// A large file on the control node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalFile {
    /// The absolute path.
    pub path: String,
    /// The SHA-256 hash, in hex.
    pub sha256: String,
    /// The size in bytes.
    pub size: u64,
}

/// A directory tree on the control node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalTree {
    /// The relative directory paths, parents first, with their permission bits.
    pub directories: Vec<(String, u32)>,
    /// The regular files.
    pub files: Vec<TreeFile>,
    /// Symbolic links: path and target.
    pub links: Vec<(String, String)>,
}

/// A file of a [`LocalTree`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeFile {
    /// The path relative to the root of the tree.
    pub path: String,
    /// The permission bits.
    pub mode: u32,
    /// The content.
    pub content: LocalContent,
}

/// The content of a file on the control node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalContent {
    /// The complete content, in memory.
    Short(Bytes),
    /// A file that is too large to hold in memory for each host.
    Long(LocalFile),
}

/// A Python module and the dependencies that it needs on the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PythonModule {
    /// The full name: `community.general.ufw`, `greet`.
    pub name: String,
    /// The package that its relative imports start from.
    pub package: String,
    /// The source code.
    pub source: Bytes,
    /// The archives that contain its imports. A module that does not use Ansible's libraries has none.
    pub archives: Vec<PythonArchive>,
    /// The version of ansible-core that provides it.
    pub version: String,
}

/// A zip archive of Python packages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PythonArchive {
    /// The SHA-256 hash, in hex.
    pub sha256: String,
    /// The archive.
    pub bytes: Bytes,
}

impl ModuleInput {
    /// Returns whether the playbook is user-supplied instead of built in.
    pub(crate) fn is_user_playbook(&self) -> bool {
        self.ones_own
    }

    /// Deserializes the arguments into a typed value.
    pub(super) fn decode<T: DeserializeOwned>(&self) -> Result<T, PlanError> {
        let value = CoercingDeserializer(Json::Object(self.args.clone()));
        T::deserialize(value).map_err(|error| self.invalid_argument(&error))
    }

    fn invalid_argument(&self, error: &coerce::Error) -> PlanError {
        // serde repeats the value in its message, and the value may be secret.
        let text = if self.secrets.is_empty() {
            error.to_string()
        } else {
            "has the wrong type".to_owned()
        };
        PlanError::Failed(match error.path() {
            Some(path) => format!("argument `{path}`: {text}"),
            None => text,
        })
    }

    /// Returns the trust of the argument `key`.
    pub fn trust(&self, key: &str) -> Trust {
        if self.trusted.contains(key) { Trust::Trusted } else { Trust::Untrusted }
    }

    /// Returns whether the argument `key` contains a secret.
    pub(super) fn is_secret(&self, key: &str) -> bool {
        self.secrets.contains(key)
    }
}

/// The reason that a module returned no plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlanError {
    /// These observations are missing.
    Missing(Vec<Read>),
    /// The task fails with this message.
    Failed(String),
}

impl PlanError {
    pub(super) fn failed(reason: impl Into<String>) -> Self {
        Self::Failed(reason.into())
    }
}

/// The changes that a module would make on a host, and its result.
#[derive(Clone, Debug, Default)]
pub struct ModulePlan {
    /// The changes in order. Empty if the host is already in the desired state.
    pub changes: Vec<Change>,
    /// The reasons for the changes, one per difference found.
    pub reasons: Vec<String>,
    /// The diffs of changed files.
    pub diffs: Vec<Diff>,
    /// The condition to wait for after the changes.
    pub wait: Option<Wait>,
    /// The result for `register`, without `changed` and `failed`.
    pub result: Map<String, Json>,
    /// The facts to set on the host.
    pub facts: Map<String, Json>,
    /// The failure message, if the task failed without changing anything.
    pub failed: Option<String>,
    /// The reason for skipping the task, if it is skipped.
    pub skipped: Option<String>,
    /// Overrides whether the task is reported as changed.
    pub changed: Option<bool>,
    /// The files to copy from the host to the control node.
    pub fetched: Vec<FetchItem>,
    /// The directory that `fetched` is mirrored into. The host chooses the names below it and may
    /// have put links there, so links are never followed.
    pub mirror_root: Option<String>,
    /// Whether the result is displayed to the user, as for `debug`.
    pub speaks: bool,
}

/// A file, directory or link to copy from the host to the control node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FetchItem {
    /// The path on the host.
    pub from: String,
    /// The destination path on the control node.
    pub to: String,
    /// The permission bits to preserve.
    pub mode: Option<u32>,
    /// The kind of entry.
    pub what: FetchItemKind,
}

/// The kind of a [`FetchItem`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum FetchItemKind {
    /// A file with this SHA-256.
    File(String),
    /// A directory, without its contents.
    Directory,
    /// A symbolic link to this path.
    Link(String),
    /// A file that had this SHA-256, and is also accepted if it changes while it is read.
    UnverifiedFile(String),
}

impl ModulePlan {
    /// Adds a change and its reason.
    pub(super) fn change(&mut self, change: Change, reason: impl Into<String>) {
        self.changes.push(change);
        self.reasons.push(reason.into());
    }

    /// Appends the changes, reasons and diffs of `other`.
    pub(super) fn merge(&mut self, other: Self) {
        self.changes.extend(other.changes);
        self.reasons.extend(other.reasons);
        self.diffs.extend(other.diffs);
    }

    /// Records in the result that the command continues as the background job `id`.
    pub fn set_job_started(&mut self, id: &str) {
        self.set_result("ansible_job_id", id);
        self.set_result("started", true);
        self.set_result("finished", false);
    }

    /// Sets a field of the result.
    pub(super) fn set_result(&mut self, key: &str, value: impl Into<Json>) {
        self.result.insert(key.to_owned(), value.into());
    }
}
