//! Builds the group and host tree from the parsed inventory files.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use k3sup_rs_core::yaml::{Entry, Node, SourceDiagnostic, SourcePosition, Value, did_you_mean};

use super::names::{group_name_problem, host_name_problem, is_variable_name};
use super::range::{HOSTS_MAX, expand};
use super::source::InventoryDocument;
use super::variables::is_node_setting;

/// The group that holds all hosts.
pub(super) const ALL: &str = "all";
/// The group of hosts that are in no other group.
pub(super) const UNGROUPED: &str = "ungrouped";

/// The variable that orders groups of equal depth.
const PRIORITY: &str = "ansible_group_priority";

/// A group as defined in the files.
#[derive(Clone, Debug)]
pub(super) struct RawGroup {
    /// The position where the group first appears.
    pub(super) mark: Option<SourcePosition>,
    /// The direct member hosts, in order.
    pub(super) hosts: Vec<String>,
    /// The group's inline variables, in order.
    pub(super) vars: Vec<Entry>,
    /// The direct child groups, in order.
    pub(super) children: Vec<String>,
    /// Among groups of equal depth, the one with the higher priority takes precedence.
    pub(super) priority: i64,
}

impl Default for RawGroup {
    fn default() -> Self {
        Self { mark: None, hosts: Vec::new(), vars: Vec::new(), children: Vec::new(), priority: 1 }
    }
}

/// A host as defined in the files.
#[derive(Clone, Debug)]
pub(super) struct RawHost {
    pub(super) name: String,
    /// The position where the host first appears.
    pub(super) mark: SourcePosition,
    /// The host's inline variables, in order.
    pub(super) vars: Vec<Entry>,
}

/// All groups and hosts.
#[derive(Debug, Default)]
pub(super) struct GroupTree {
    pub(super) groups: BTreeMap<String, RawGroup>,
    /// The group names, in file order.
    pub(super) order: Vec<String>,
    /// The hosts, in file order.
    pub(super) hosts: Vec<RawHost>,
    index: BTreeMap<String, usize>,
    /// The pairs of group and direct member host.
    memberships: BTreeSet<(String, String)>,
    pub(super) errors: Vec<SourceDiagnostic>,
    pub(super) warnings: Vec<SourceDiagnostic>,
    /// Whether the groups form a cycle, which makes inheritance impossible.
    pub(super) is_circular: bool,
}

impl GroupTree {
    /// Reads all sources. Errors in one file do not hide errors in another.
    pub(super) fn read(sources: &[InventoryDocument]) -> Self {
        let mut tree = Self::default();
        for name in [ALL, UNGROUPED] {
            tree.group_mut(name);
        }
        tree.group_mut(ALL).children.push(UNGROUPED.to_owned());
        for source in sources {
            match source.document.root().expect_map("an inventory") {
                Ok(entries) => {
                    for entry in entries {
                        tree.read_group(entry);
                    }
                }
                Err(diagnostic) => tree.errors.push(diagnostic),
            }
        }
        tree.report_cycles();
        if !tree.is_circular {
            tree.fill_implicit_groups();
        }
        tree
    }

    fn record_error(&mut self, result: Result<(), SourceDiagnostic>) {
        self.errors.extend(result.err());
    }

    fn group_mut(&mut self, name: &str) -> &mut RawGroup {
        if !self.groups.contains_key(name) {
            self.order.push(name.to_owned());
        }
        self.groups.entry(name.to_owned()).or_default()
    }

    fn read_group(&mut self, entry: &Entry) {
        let name = entry.key.to_string();
        if let Some(problem) = group_name_problem(&name) {
            let diagnostic =
                entry.key_mark.finding(format!("`{name}` is not a valid group name: {problem}"));
            self.errors.push(diagnostic);
            return;
        }
        self.group_mut(&name).mark.get_or_insert_with(|| entry.key_mark.clone());
        let parts = match entry.value.expect_map(&format!("the group `{name}`")) {
            Ok(parts) => parts,
            Err(diagnostic) => {
                self.errors.push(diagnostic);
                return;
            }
        };
        for part in parts {
            let result = match &*part.key {
                "hosts" => self.hosts(&name, &part.value),
                "vars" => self.read_group_vars(&name, &part.value),
                "children" => self.read_children(&name, &part.value),
                other => self.report_unknown_key(part, other),
            };
            self.record_error(result);
        }
    }

    /// Reports an unknown group key. Ansible ignores such keys, but a likely misspelling is an
    /// error because it may hide hosts.
    fn report_unknown_key(&mut self, part: &Entry, name: &str) -> Result<(), SourceDiagnostic> {
        let diagnostic = part.key_mark.finding(format!("unknown key `{name}` in a group"));
        if let Some(suggestion) = did_you_mean(name, ["hosts", "vars", "children"]) {
            return Err(diagnostic.hint(format!("did you mean `{suggestion}`?")));
        }
        self.warnings
            .push(diagnostic.hint("it is ignored; a group has `hosts`, `vars` and `children`"));
        Ok(())
    }

    fn hosts(&mut self, group: &str, node: &Node) -> Result<(), SourceDiagnostic> {
        let entries = entries(node, "`hosts`").map_err(|diagnostic| {
            diagnostic.hint("write each host as a key: `server1:`, its variables below it")
        })?;
        for entry in &entries {
            let result = self.read_host(group, entry);
            self.record_error(result);
        }
        Ok(())
    }

    fn read_host(&mut self, group: &str, entry: &Entry) -> Result<(), SourceDiagnostic> {
        let (pattern, port) = split_port(&entry.key);
        let names = expand(pattern).map_err(|(message, offset)| {
            let mut mark = entry.key_mark.clone();
            mark.column += offset;
            mark.finding(message)
        })?;
        let mut vars = entry.value.expect_map(&format!("the host `{}`", entry.key))?.to_vec();
        check_variable_names(&vars, &mut self.warnings);
        if let Some(port) = port {
            let value = Node { value: Value::Int(i64::from(port)), mark: entry.key_mark.clone() };
            let key_mark = entry.key_mark.clone();
            vars.insert(0, Entry { key: "ansible_port".into(), key_mark, value });
        }
        for name in names {
            self.add_host(group, name, &entry.key_mark, &vars)?;
        }
        Ok(())
    }

    fn add_host(
        &mut self,
        group: &str,
        name: String,
        mark: &SourcePosition,
        vars: &[Entry],
    ) -> Result<(), SourceDiagnostic> {
        if let Some(problem) = host_name_problem(&name) {
            return Err(mark.finding(format!("`{name}` is not a valid host name: {problem}")));
        }
        if self.memberships.insert((group.to_owned(), name.clone())) {
            self.group_mut(group).hosts.push(name.clone());
        }
        if let Some(host) = self.index.get(&name).copied().and_then(|i| self.hosts.get_mut(i)) {
            host.vars.extend_from_slice(vars);
        } else if self.hosts.len() >= HOSTS_MAX {
            return Err(mark.finding(format!("the inventory has more than {HOSTS_MAX} hosts")));
        } else {
            self.index.insert(name.clone(), self.hosts.len());
            self.hosts.push(RawHost { name, mark: mark.clone(), vars: vars.to_vec() });
        }
        Ok(())
    }

    fn read_group_vars(&mut self, group: &str, node: &Node) -> Result<(), SourceDiagnostic> {
        let entries = node.expect_map("`vars`")?;
        check_variable_names(entries, &mut self.warnings);
        for entry in entries {
            if &*entry.key != PRIORITY {
                self.group_mut(group).vars.push(entry.clone());
                continue;
            }
            let priority = match &entry.value.value {
                Value::Int(priority) => Some(*priority),
                Value::String(priority) => priority.trim().parse().ok(),
                _ => None,
            };
            self.group_mut(group).priority = priority.ok_or_else(|| {
                entry.value.finding(format!("`{PRIORITY}`: it must be an integer"))
            })?;
        }
        Ok(())
    }

    fn read_children(&mut self, parent: &str, node: &Node) -> Result<(), SourceDiagnostic> {
        let entries = entries(node, "`children`").map_err(|diagnostic| {
            diagnostic.hint("write each group as a key: `servers:`, its hosts below it")
        })?;
        for entry in &entries {
            let child = entry.key.to_string();
            if matches!(child.as_str(), ALL) {
                let diagnostic = entry.key_mark.finding("`all` cannot be a child of another group");
                self.errors.push(diagnostic);
                continue;
            }
            self.read_group(entry);
            let children = &mut self.group_mut(parent).children;
            if !children.contains(&child) {
                children.push(child);
            }
        }
        Ok(())
    }

    /// Reports groups that are their own descendants.
    fn report_cycles(&mut self) {
        let mut cycle_errors = Vec::new();
        for (name, group) in &self.groups {
            let descendants: BTreeSet<&str> =
                group.children.iter().flat_map(|child| self.descendants(child)).collect();
            if descendants.contains(name.as_str())
                && let Some(mark) = &group.mark
            {
                cycle_errors
                    .push(mark.finding(format!("the group `{name}` is its own descendant")));
            }
        }
        self.is_circular = !cycle_errors.is_empty();
        self.errors.append(&mut cycle_errors);
    }

    /// Makes groups without a parent children of `all`, and sets `ungrouped` to exactly the hosts
    /// that are in no other group.
    fn fill_implicit_groups(&mut self) {
        let mut has_parent: BTreeSet<&String> = BTreeSet::new();
        for group in self.groups.values() {
            has_parent.extend(&group.children);
        }
        let top_level_groups: Vec<String> = self
            .order
            .iter()
            .filter(|name| *name != ALL && !has_parent.contains(name))
            .cloned()
            .collect();
        self.group_mut(ALL).children.extend(top_level_groups);
        let grouped: BTreeSet<&String> = self
            .groups
            .iter()
            .filter(|(name, _)| !matches!(name.as_str(), ALL | UNGROUPED))
            .flat_map(|(_, group)| &group.hosts)
            .collect();
        let ungrouped: Vec<String> = self
            .hosts
            .iter()
            .map(|host| &host.name)
            .filter(|name| !grouped.contains(name))
            .cloned()
            .collect();
        self.group_mut(UNGROUPED).hosts = ungrouped;
    }

    /// Returns the group `name` and its descendants in breadth-first order, without duplicates.
    pub(super) fn descendants<'a>(&'a self, name: &'a str) -> Vec<&'a str> {
        let mut seen = BTreeSet::new();
        let mut order = Vec::new();
        let mut queue = VecDeque::from([name]);
        while let Some(next) = queue.pop_front() {
            if seen.insert(next) {
                order.push(next);
                if let Some(group) = self.groups.get(next) {
                    queue.extend(group.children.iter().map(String::as_str));
                }
            }
        }
        order
    }

    /// Returns the hosts of a group and its descendants in Ansible's order, without duplicates.
    pub(super) fn members(&self, name: &str) -> Vec<String> {
        let mut seen = BTreeSet::new();
        let descendants = self.descendants(name);
        let groups = descendants.iter().filter_map(|group| self.groups.get(*group));
        groups.flat_map(|group| &group.hosts).filter(|host| seen.insert(*host)).cloned().collect()
    }
}

/// Returns the entries of a mapping. A bare string is a single key: `hosts: web1`.
fn entries(node: &Node, description: &str) -> Result<Vec<Entry>, SourceDiagnostic> {
    match &node.value {
        Value::String(text) => {
            let value = Node { value: Value::Null, mark: node.mark.clone() };
            Ok(vec![Entry { key: text.as_str().into(), key_mark: node.mark.clone(), value }])
        }
        _ => node.expect_map(description).map(<[Entry]>::to_vec),
    }
}

/// Splits Ansible's `host:22` into name and port. An IPv6 address needs brackets to have a port.
fn split_port(key: &str) -> (&str, Option<u16>) {
    if let Some((address, port)) = key.strip_prefix('[').and_then(|rest| rest.split_once("]:"))
        && address.parse::<std::net::Ipv6Addr>().is_ok()
    {
        return (address, port.parse().ok());
    }
    let outside_ranges = key.rfind(']').map_or(0, |end| end + 1);
    let tail = key.get(outside_ranges..).unwrap_or_default();
    match tail.rsplit_once(':') {
        Some((before, port)) if !before.contains(':') => match port.parse() {
            Ok(port) => (key.get(..outside_ranges + before.len()).unwrap_or(key), Some(port)),
            Err(_) => (key, None),
        },
        _ => (key, None),
    }
}

/// Reports variable names that a template cannot use.
pub(super) fn check_variable_names(entries: &[Entry], diagnostics: &mut Vec<SourceDiagnostic>) {
    for entry in entries {
        if !is_variable_name(&entry.key) {
            let hint = if is_node_setting(&entry.key) {
                "a setting of the node belongs in `config`"
            } else {
                "use letters, digits and `_`, and do not start with a digit"
            };
            let message = format!("`{}` is not a valid variable name", entry.key);
            diagnostics.push(entry.key_mark.finding(message).hint(hint));
        }
    }
}
