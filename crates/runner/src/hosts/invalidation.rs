//! Invalidates the observations that a task on one host makes stale on others: on the same machine
//! under another name, and on a shared file system. In a user's playbook, anything but a small change
//! of a file may have had an effect anywhere.

use std::collections::{HashMap, HashSet};
use std::sync::LazyLock;

use k3sup_rs_ansible::modules::HostState;
use k3sup_rs_ansible::plan::{affects, reads_files};
use k3sup_rs_protocol::{Change, PathKind, Read, ReadResult};

use super::host::HostRun;
use super::quick_change::path_of_quick_change;
use crate::hooks::Hooks;
use crate::inspect::is_local_host;
use crate::run::Run;

/// The control node's machine ID, which is available before any facts are gathered.
static LOCAL_MACHINE_ID: LazyLock<String> = LazyLock::new(|| {
    std::fs::read_to_string("/etc/machine-id").unwrap_or_default().trim().to_owned()
});

/// Returns a test for the reads that `changes` may alter in a user's playbook, whose paths may lead
/// through any symbolic links. `state` is the host before the changes.
pub(crate) fn altered_by<'c>(
    changes: &'c [Change],
    state: &HostState,
) -> impl Fn(&Read) -> bool + use<'c> {
    let redirects_paths = changes.iter().any(|change| match change {
        Change::Link { .. } | Change::Move { .. } => true,
        Change::Remove { path } => !matches!(
            state.peek(&Read::Path { path: path.clone(), follow: false, hash: false }),
            Some(ReadResult::Path(Some(facts))) if facts.kind == PathKind::File
        ),
        _ => false,
    });
    // A validation may write anything, and the account databases name the owners of all files.
    let affects_any_file = changes.iter().any(|change| {
        matches!(change, Change::PutFile { validate, .. } if !validate.is_empty())
            || matches!(written_path(change), Some("/etc/passwd" | "/etc/group"))
    });
    move |read| {
        (redirects_paths && reads_files(read))
            || (affects_any_file && (reads_files(read) || matches!(read, Read::User { .. })))
            || changes.iter().any(|it| affects(it, read) || affects_other_name(it, read))
    }
}

/// Returns whether `read` may see `change` in a directory that it knows by another name.
fn affects_other_name(change: &Change, read: &Read) -> bool {
    match (change, read) {
        (Change::Lock { .. } | Change::Unlock { .. }, _) => false,
        (_, Read::Directory { .. } | Read::Glob { .. } | Read::Tree { .. }) => true,
        // Missing parents are created too.
        (Change::MakeDirectory { path: created, .. }, Read::Path { path, .. }) => {
            created.split('/').any(|name| path.rsplit('/').next() == Some(name))
        }
        _ => false,
    }
}

/// Returns the file whose content `change` replaces.
pub(crate) fn written_path(change: &Change) -> Option<&str> {
    match change {
        Change::PutFile { path, .. } => Some(path),
        Change::PutFileOrOverwrite(change) => written_path(change),
        _ => None,
    }
}

/// Returns whether [`altered_by`] covers all effects of `change`, which also takes no time.
fn has_known_effects(change: &Change) -> bool {
    path_of_quick_change(change).is_some()
        || matches!(change, Change::Lock { .. } | Change::Unlock { .. } | Change::ReloadUnits)
}

/// Returns whether `read` is repeated by rules of its own: facts when they are gathered, and the
/// state of a node before a safety check.
fn is_refreshed_on_demand(read: &Read) -> bool {
    matches!(read, Read::Facts | Read::LoginUmask) || read.is_of_node()
}

impl HostRun {
    /// Records that a task of a user's playbook has waited, written on the control node, or found
    /// that somebody else changes the host.
    pub(crate) fn record_unknown_effects(&mut self) {
        if self.play.is_some() {
            self.has_unknown_effects = true;
            self.invalidate_all();
        }
    }

    /// Invalidates `reads`, unless they have rules of their own.
    pub(crate) fn expire(&mut self, reads: &HashSet<Read>) {
        self.invalidate_where(|read| reads.contains(read) && !is_refreshed_on_demand(read));
    }

    fn invalidate_all(&mut self) {
        self.stale.narrow();
        self.invalidate_where(|read| !is_refreshed_on_demand(read));
    }

    /// Returns the machine ID, which is the same under all of the machine's inventory names.
    pub fn machine_id(&self) -> Option<String> {
        if is_local_host(&self.fleet.connection_vars()) {
            return Some(LOCAL_MACHINE_ID.clone());
        }
        self.facts().map(|facts| facts.machine_id.clone()).filter(|id| !id.is_empty())
    }

    /// Returns the machine ID, if the host is known to be another machine than the control node.
    pub(crate) fn remote_machine_id(&self) -> Option<String> {
        self.machine_id().filter(|id| *id != *LOCAL_MACHINE_ID && self.lab_root().is_empty())
    }
}

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Invalidates the observations that the lookups since the last call may have made stale.
    pub(crate) fn invalidate_after_lookups(&mut self) {
        if self.context.control_node.as_ref().is_some_and(|node| node.take_side_effects()) {
            let hosts = self.hosts.iter_mut();
            let local = hosts.filter(|host| is_local_host(&host.fleet.connection_vars()));
            local.for_each(HostRun::invalidate_files);
            self.invalidate_all_hosts();
        }
    }

    /// Invalidates what a user's playbook has read on any host.
    pub(crate) fn invalidate_all_hosts(&mut self) {
        for host in self.hosts.iter_mut().filter(|_| !self.context.conventions.has_known_effects) {
            host.invalidate_all();
            host.connect_error = None;
        }
    }

    /// Invalidates the observations of hosts that the last task may have changed indirectly.
    pub(crate) fn invalidate_other_hosts(&mut self) {
        self.invalidate_after_lookups();
        if !self.context.conventions.has_known_effects && self.hosts.len() > 1 {
            self.invalidate_written_files();
        }
        let mut changes_by_machine: HashMap<Option<String>, Vec<(usize, Vec<Change>)>> =
            HashMap::new();
        let mut may_affect_any_host = false;
        for (host_index, host) in self.hosts.iter_mut().enumerate() {
            let changes = std::mem::take(&mut host.changes);
            may_affect_any_host |= std::mem::take(&mut host.has_unknown_effects)
                || !changes.iter().all(has_known_effects);
            if !changes.is_empty() {
                changes_by_machine
                    .entry(host.machine_id())
                    .or_default()
                    .push((host_index, changes));
            }
        }
        changes_by_machine.remove(&None);
        if may_affect_any_host {
            self.invalidate_all_hosts();
        }
        if changes_by_machine.is_empty() {
            return;
        }
        for (host_index, host) in self.hosts.iter_mut().enumerate() {
            let aliases = changes_by_machine.get(&host.machine_id()).into_iter().flatten();
            for (_, changes) in aliases.filter(|(other_index, _)| *other_index != host_index) {
                host.invalidate(changes);
            }
        }
    }

    /// Invalidates on all hosts the paths that any has written, because they may mount one file
    /// system there.
    fn invalidate_written_files(&mut self) {
        let changes = self.hosts.iter().flat_map(|host| &host.changes);
        let written: HashSet<String> = changes.filter_map(written_path).map(String::from).collect();
        if written.is_empty() {
            return;
        }
        for host in &mut self.hosts {
            host.invalidate_where(|read| {
                matches!(read, Read::Path { path, .. } | Read::File { path, .. } if written.contains(path))
            });
        }
    }
}
