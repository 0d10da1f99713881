//! What modules take and give.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value as Json};

use super::coerce::Lenient;
use super::diff::Diff;
pub use super::until::{Until, Wait};
pub use super::world::World;
pub(super) use super::world::{odd, path_read};
use k3sup_rs_cluster::protocol::{Change, Done, Read};
use crate::template::Trust;

/// One module: an entry of the table.
#[derive(Debug)]
pub struct Spec {
    /// Its name.
    pub name: &'static str,
    /// Its arguments.
    pub keys: &'static [&'static str],
    /// Arguments that must be there; `a|b` means one of them.
    pub required: &'static [&'static str],
    /// The argument that a plain text means.
    pub free_form: Option<&'static str>,
    /// Any key is an argument: `set_fact`.
    pub any_key: bool,
    /// Arguments that are expressions: they come evaluated, not rendered.
    pub expressions: &'static [&'static str],
    /// What to read, as far as the arguments are known. Reads that turn out not to be needed cost
    /// little; one that is missing costs a round trip.
    pub observe: fn(&Map<String, Json>) -> Vec<Read>,
    /// The plan.
    pub plan: fn(&Input, &World) -> Result<ModulePlan, PlanError>,
    /// What the answers to the changes add to the result: a command's output. `changed` and `failed` in
    /// it have the last word.
    pub conclude: fn(&Input, &mut Map<String, Json>, &[Done]),
}

/// For modules that need nothing of a field of [`Spec`].
pub(super) const fn plain(
    name: &'static str,
    keys: &'static [&'static str],
    required: &'static [&'static str],
    observe: fn(&Map<String, Json>) -> Vec<Read>,
    plan: fn(&Input, &World) -> Result<ModulePlan, PlanError>,
) -> Spec {
    Spec {
        name,
        keys,
        required,
        free_form: None,
        any_key: false,
        expressions: &[],
        observe,
        plan,
        conclude: nothing_more,
    }
}

pub(super) fn nothing_more(_: &Input, _: &mut Map<String, Json>, _: &[Done]) {}

pub(super) fn nothing_to_see(_: &Map<String, Json>) -> Vec<Read> {
    Vec::new()
}

/// Arguments of one use of a module on one host, templates rendered.
#[derive(Clone, Debug, Default)]
pub struct Input {
    /// The arguments.
    pub args: Map<String, Json>,
    /// Names of arguments with a secret in them.
    pub secrets: BTreeSet<String>,
    /// Names of arguments whose values are trusted; any other may hold data from a host.
    pub trusted: BTreeSet<String>,
    /// Content of the file that `src` names on the control machine, rendered if it is a template.
    pub content: Option<Bytes>,
    /// The file that `src` names on the control machine, when it is too long to be read whole.
    pub local: Option<LocalFile>,
    /// Files below the directory that `src` names on the control machine.
    pub tree: Option<LocalTree>,
    /// The Python module that is to run, with what it needs.
    pub python: Option<PythonModule>,
    /// The task's environment.
    pub environment: Vec<(String, String)>,
    /// The host's name in the inventory.
    pub host: String,
    /// The host is the very machine that this runs on.
    pub is_here: bool,
    /// The user that the task becomes; `None` is who logs in.
    pub user: Option<String>,
    /// The playbook is the user's own: it may put a secret where others can read it.
    pub ones_own: bool,
    /// Nothing is changed, only told.
    pub check: bool,
    /// A diff is asked for.
    pub diff: bool,
    /// How much is asked to be told: the number of `-v`.
    pub verbosity: u8,
    /// The Python that the inventory names for the host.
    pub interpreter: Option<String>,
    /// Permission bits of the file that `src` names on the control machine.
    pub local_mode: Option<u32>,
}

/// A long file of the control machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalFile {
    /// Its absolute path.
    pub path: String,
    /// Its SHA-256, hex.
    pub sha256: String,
    /// Its length in bytes.
    pub size: u64,
}

/// A directory of the control machine, with all below it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalTree {
    /// Paths of directories, relative to it, parents first, and their permission bits.
    pub directories: Vec<(String, u32)>,
    /// Files.
    pub files: Vec<TreeFile>,
    /// Symbolic links: path and target.
    pub links: Vec<(String, String)>,
}

/// A file of a [`LocalTree`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeFile {
    /// Its path, relative to the tree.
    pub path: String,
    /// Its permission bits.
    pub mode: u32,
    /// What it holds.
    pub content: LocalContent,
}

/// What a file of the control machine holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalContent {
    /// All of it.
    Short(Bytes),
    /// Too long to be held for each host.
    Long(LocalFile),
}

/// A module in Python, and what has to be on the host for it to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PythonModule {
    /// Its full name: `community.general.ufw`, `greet`.
    pub name: String,
    /// The package that its relative imports start from.
    pub package: String,
    /// Its text.
    pub source: Bytes,
    /// Archives with what it imports.
    pub archives: Vec<Archive>,
    /// Version of the ansible-core that it comes with.
    pub version: String,
}

/// A zip archive with packages of Python.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Archive {
    /// Its SHA-256, hex.
    pub sha256: String,
    /// The archive.
    pub bytes: Bytes,
}

impl Input {
    /// The arguments as a typed value.
    pub(super) fn decode<T: DeserializeOwned>(&self) -> Result<T, PlanError> {
        let value = Lenient(Json::Object(self.args.clone()));
        serde_path_to_error::deserialize(value).map_err(|error| {
            let path = error.path().to_string();
            // serde repeats the value in its message, and the value may be secret.
            let text = error.inner().to_string();
            let text = if self.secrets.is_empty() { text } else { "has the wrong type".to_owned() };
            PlanError::Failed(if path == "." { text } else { format!("argument `{path}`: {text}") })
        })
    }

    /// Returns the trust of the argument `key`.
    pub fn trust(&self, key: &str) -> Trust {
        if self.trusted.contains(key) { Trust::Trusted } else { Trust::Untrusted }
    }

    /// Whether the argument `key` has a secret in it.
    pub(super) fn is_secret(&self, key: &str) -> bool {
        self.secrets.contains(key)
    }
}

/// Why there is no plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlanError {
    /// These observations are missing.
    Missing(Vec<Read>),
    /// The task fails: why.
    Failed(String),
}

impl PlanError {
    pub(super) fn failed(why: impl Into<String>) -> Self {
        Self::Failed(why.into())
    }
}

/// What a module would do on a host.
#[derive(Clone, Debug, Default)]
pub struct ModulePlan {
    /// Changes in order; none when all is as it should be.
    pub changes: Vec<Change>,
    /// Which facts differ, one for each reason to change something.
    pub reasons: Vec<String>,
    /// What changes in files.
    pub diffs: Vec<Diff>,
    /// Waited for after the changes.
    pub wait: Option<Wait>,
    /// The result for `register`, without `changed` and `failed`.
    pub result: Map<String, Json>,
    /// Variables that the host has from now on.
    pub facts: Map<String, Json>,
    /// It failed without touching anything: why.
    pub failed: Option<String>,
    /// It is not to be done: why.
    pub skipped: Option<String>,
    /// Whether it counts as a change, whatever is made.
    pub changed: Option<bool>,
    /// Files of the host that the control machine gets.
    pub fetched: Vec<Fetched>,
    /// The directory that `fetched` is mirrored into. The host chooses the names below it, and may
    /// have put links there: they are never followed.
    pub mirror_root: Option<String>,
    /// Its result is for who watches: `debug`.
    pub speaks: bool,
}

/// Something of the host that the control machine gets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Fetched {
    /// Its path on the host.
    pub from: String,
    /// The path it gets here.
    pub to: String,
    /// Permission bits that it keeps.
    pub mode: Option<u32>,
    /// What it is.
    pub what: FetchedKind,
}

/// What a [`Fetched`] is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum FetchedKind {
    /// A file with this SHA-256.
    File(String),
    /// A directory, without what is in it.
    Directory,
    /// A symbolic link to this path.
    Link(String),
}

impl ModulePlan {
    /// Adds a change and its reason.
    pub(super) fn change(&mut self, change: Change, reason: impl Into<String>) {
        self.changes.push(change);
        self.reasons.push(reason.into());
    }

    /// Takes in what `other` does.
    pub(super) fn take(&mut self, other: Self) {
        self.changes.extend(other.changes);
        self.reasons.extend(other.reasons);
        self.diffs.extend(other.diffs);
    }

    /// Its command goes on as the job `id`.
    pub fn say_started(&mut self, id: &str) {
        self.say("ansible_job_id", id);
        self.say("started", true);
        self.say("finished", false);
    }

    /// Adds to the result.
    pub(super) fn say(&mut self, key: &str, value: impl Into<Json>) {
        self.result.insert(key.to_owned(), value.into());
    }
}
