//! Argument types that several modules share.

use k3sup_rs_protocol::layout::K3sNode;
use k3sup_rs_protocol::{Change, PathFacts, PathKind};
use serde::{Deserialize, Deserializer, de};
use serde_json::{Map, Value as Json};

use super::coerce::CoercingDeserializer;
use super::types::{HostState, ModuleInput, ModulePlan, PlanError};
use crate::modules::files::mode::Mode;

/// Lists the argument keys of a module that creates or edits files: the given keys, those of
/// [`Attributes`], and the label keys.
macro_rules! file_keys {
    ($($key:literal),* $(,)?) => {
        &[
            $($key,)* "mode", "owner", "group", "unsafe_writes", "seuser", "serole", "setype",
            "selevel", "attributes", "attr"
        ]
    };
}
pub(super) use file_keys;

/// Returns the first of `keys` that is present, if it is a string.
pub(super) fn text<'a>(args: &'a Map<String, Json>, keys: &[&str]) -> Option<&'a str> {
    keys.iter().find_map(|key| args.get(*key)).and_then(Json::as_str)
}

/// Returns the boolean argument `key`, if it is present and valid.
pub(super) fn flag(args: &Map<String, Json>, key: &str) -> Option<bool> {
    bool::deserialize(CoercingDeserializer(args.get(key)?.clone())).ok()
}

/// Returns the K3s node settings that the run injected, if the host has any.
pub(super) fn k3s_node(args: &Map<String, Json>) -> Option<K3sNode> {
    args.get("k3s").and_then(|node| K3sNode::deserialize(node).ok())
}

/// The desired presence of a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    #[default]
    Present,
    Absent,
}

/// An owner or group, as a name or a numeric ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct UserOrGroup(pub(super) String);

impl<'de> Deserialize<'de> for UserOrGroup {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Json::deserialize(deserializer)? {
            Json::String(text) if !text.is_empty() => Ok(Self(text)),
            Json::Number(number) if number.is_u64() => Ok(Self(number.to_string())),
            _ => Err(de::Error::custom("must be a name or a number")),
        }
    }
}

/// The mode, owner and group of a file, decoded alongside a module's own arguments.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Attributes {
    pub(super) mode: Option<Mode>,
    pub(super) owner: Option<UserOrGroup>,
    pub(super) group: Option<UserOrGroup>,
    /// The bits that a new path does not get by default.
    #[serde(skip)]
    pub(super) umask: u32,
}

impl Attributes {
    /// Decodes a task's attributes. Only a user's playbook follows the login's umask, which the run
    /// reads with its first request.
    pub(super) fn from_input(
        input: &ModuleInput,
        host_state: &HostState,
    ) -> Result<Self, PlanError> {
        let umask = host_state.login_umask().ok().filter(|_| input.is_user_playbook());
        Ok(Self { umask: umask.unwrap_or_default(), ..input.decode()? })
    }

    /// Returns the mode of a new file: the task's `mode`, or else `default` without the umask's bits.
    pub(super) fn new_file_mode(&self, default: u32) -> u32 {
        match &self.mode {
            Some(mode) => mode.apply(0o644 & !self.umask, false),
            None => default & !self.umask,
        }
    }

    /// Returns the mode of a new directory.
    pub(super) fn new_directory_mode(&self) -> u32 {
        let default = 0o755 & !self.umask;
        self.mode.as_ref().map_or(default, |mode| mode.apply(default, true))
    }

    /// Returns the mode for a download. With `None`, the executor keeps an existing file's mode, and
    /// gives a new file 0644.
    pub(super) fn download_mode(&self, existing: Option<&PathFacts>) -> Option<u32> {
        match existing {
            Some(facts) if facts.kind != PathKind::Directory => {
                self.mode.as_ref().map(|mode| mode.apply(facts.mode, false))
            }
            // The name in the directory is not known yet, and may be that of an existing file.
            Some(_) if self.mode.is_none() => None,
            _ => Some(self.new_file_mode(0o644)).filter(|it| self.mode.is_some() || *it != 0o644),
        }
    }

    pub(super) fn owner(&self) -> Option<String> {
        self.owner.as_ref().map(|account| account.0.clone())
    }

    pub(super) fn group(&self) -> Option<String> {
        self.group.as_ref().map(|account| account.0.clone())
    }

    /// Returns the change that creates the directory `path` and its parents with these attributes.
    pub(super) fn make_directory(&self, path: &str) -> Change {
        let keeps_setgid = |mode: &Mode| mode.apply(0o2755, true) != mode.apply(0o755, true);
        let flag =
            if self.mode.as_ref().is_none_or(keeps_setgid) { Change::INHERIT_SETGID } else { 0 };
        Change::MakeDirectory {
            path: path.to_owned(),
            mode: self.new_directory_mode() | flag,
            owner: self.owner(),
            group: self.group(),
        }
    }

    /// Adds a change that sets the attributes of `path`, if any of them differs.
    pub(super) fn plan_correction(&self, plan: &mut ModulePlan, path: &str, facts: &PathFacts) {
        let mut reasons = Vec::new();
        let is_directory = facts.kind == PathKind::Directory;
        let mode = self.mode.as_ref().map(|mode| mode.apply(facts.mode, is_directory));
        // A symbolic link has no mode of its own.
        let mode = mode.filter(|mode| *mode != facts.mode && facts.kind != PathKind::Link);
        if let Some(mode) = mode {
            reasons.push(format!("mode is {:04o}, should be {mode:04o}", facts.mode));
        }
        let differs = |account: &UserOrGroup, name: &str, number: u32| {
            account.0 != name && account.0.parse::<u32>().ok().is_none_or(|wanted| wanted != number)
        };
        let owner = self.owner.as_ref();
        let owner = owner.filter(|account| differs(account, &facts.owner, facts.inode.uid));
        if let Some(UserOrGroup(owner)) = owner {
            reasons.push(format!("owner is {}, should be {owner}", facts.owner));
        }
        let group = self.group.as_ref();
        let group = group.filter(|account| differs(account, &facts.group, facts.inode.gid));
        if let Some(UserOrGroup(group)) = group {
            reasons.push(format!("group is {}, should be {group}", facts.group));
        }
        if reasons.is_empty() {
            return;
        }
        let change = Change::SetAttributes {
            path: path.to_owned(),
            mode,
            owner: owner.map(|account| account.0.clone()),
            group: group.map(|account| account.0.clone()),
        };
        plan.change(change, format!("{path}: {}", reasons.join(", ")));
    }
}
