//! The change that a command makes, in the inventory's terms.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

/// The number of names that a line of text lists. JSON has all.
const NAMES_MAX: usize = 20;

/// The variables that `host-settings.yml` applies.
pub const HOST_SETTINGS: [&str; 3] = ["kernel_modules", "node_packages", "sysctl"];

/// The settings, objects and nodes that a command changes. It contains no secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(tag = "event", rename = "plan")]
pub struct ChangePlan {
    /// The settings that change.
    pub settings: Vec<SettingChange>,
    /// The Kubernetes objects, by what happens to them: `create`, `update` or `delete`.
    pub objects: BTreeMap<&'static str, Vec<String>>,
    /// The hosts, by what happens to their node: `install`, `migrate`, `rejoin`, `start` or `restart`.
    pub nodes: BTreeMap<&'static str, Vec<String>>,
    /// The hosts, by how their packages or kernel settings differ from the inventory, or by the images that they import and
    /// the pods that they replace.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub drift: BTreeMap<String, Vec<String>>,
    /// Whether applying the earlier inventory would not undo the change.
    #[serde(skip)]
    pub is_destructive: bool,
    /// Whether the cluster has only a store.
    #[serde(skip)]
    pub lacks_kubernetes: bool,
}

/// The change of one setting.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct SettingChange {
    /// Its name, such as `snapshot.retention`.
    pub name: String,
    /// The old value; `None` if the setting was not set.
    pub before: Option<String>,
    /// The new value; `None` if the setting is not set.
    pub after: Option<String>,
    /// The value that applies if it is not set.
    pub default: Option<String>,
    /// The hosts on which it changes; empty if these are all that have it.
    pub hosts: Vec<String>,
    /// A consequence that the values do not show.
    pub effect: Option<String>,
}

/// Joins `names` for a line of text, and counts those that do not fit.
pub fn list(names: &[impl AsRef<str>]) -> String {
    let shown: Vec<&str> = names.iter().take(NAMES_MAX).map(AsRef::as_ref).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

impl fmt::Display for SettingChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unset =
            self.default.as_ref().map_or("(not set)".to_owned(), |it| format!("{it} (default)"));
        let [before, after] = [&self.before, &self.after].map(|it| it.as_ref().unwrap_or(&unset));
        write!(f, "{}: {before} → {after}", self.name)?;
        if !self.hosts.is_empty() {
            write!(f, " on {}", list(&self.hosts))?;
        }
        self.effect.iter().try_for_each(|effect| write!(f, "; {effect}"))
    }
}

impl ChangePlan {
    /// Returns whether nothing changes.
    pub fn is_empty(&self) -> bool {
        self.settings.is_empty()
            && self.objects.is_empty()
            && self.nodes.is_empty()
            && self.drift.is_empty()
    }

    /// Removes the drift that only follows from a change in `settings`. The difference of a kernel
    /// parameter starts with its name.
    pub fn omit_explained_drift(&mut self) {
        let names: Vec<&str> = self.settings.iter().map(|it| it.name.as_str()).collect();
        if !names.iter().any(|name| HOST_SETTINGS.iter().any(|it| name.starts_with(it))) {
            return;
        }
        self.drift.retain(|difference, _| {
            let subject = difference.split(' ').next().unwrap_or_default();
            let is_parameter = subject.contains('.') && !subject.starts_with('/');
            subject == "import"
                || (is_parameter && !names.contains(&format!("sysctl.{subject}").as_str()))
        });
    }

    /// Returns the hosts that get a new node.
    pub fn new_hosts(&self) -> &[String] {
        self.nodes.get("install").map_or(&[], Vec::as_slice)
    }

    /// Returns whether the plan installs nodes that run no Kubernetes.
    pub fn installs_only_store(&self) -> bool {
        self.lacks_kubernetes && !self.new_hosts().is_empty()
    }

    /// Returns the plan as text.
    pub fn lines(&self) -> Vec<String> {
        self.lines_of(usize::MAX)
    }

    /// Returns the plan as text that leaves out no name.
    pub fn complete_lines(&self) -> Vec<String> {
        self.lines_of(1)
    }

    /// Returns lines that are each about `names_max` objects or hosts at most.
    fn lines_of(&self, names_max: usize) -> Vec<String> {
        let actions = self.objects.iter().chain(&self.nodes);
        let actions =
            actions.flat_map(|(action, all)| all.chunks(names_max).map(move |it| (action, it)));
        let actions = actions.map(|(action, names)| match *action {
            "migrate" => format!("migrate {} from SQLite to etcd, which restarts it", list(names)),
            _ => format!("{action} {}", list(names)),
        });
        let drift = self.drift.iter().flat_map(|(text, all)| {
            all.chunks(names_max).map(move |hosts| format!("on {}: {text}", list(hosts)))
        });
        self.settings.iter().map(ToString::to_string).chain(drift).chain(actions).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edited_parameter_does_not_hide_the_drift_of_another() {
        let edit = SettingChange { name: "sysctl.vm.a".to_owned(), ..SettingChange::default() };
        let drift =
            ["vm.a is 1, should be 2", "vm.b is 3, should be 4", "/etc/a.conf does not exist"];
        let drift = drift.map(|text| (text.to_owned(), vec!["a1".to_owned()])).into();
        let mut plan = ChangePlan { settings: vec![edit], drift, ..ChangePlan::default() };
        plan.omit_explained_drift();
        assert_eq!(plan.lines()[1..], ["on a1: vm.b is 3, should be 4"]);
    }
}
