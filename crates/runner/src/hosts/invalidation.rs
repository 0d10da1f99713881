//! Invalidates the observations that a task on one host makes stale on others: on the same machine
//! under another name, on a shared file system, and wherever a command or elapsed time may have had
//! an effect.

use std::collections::{HashMap, HashSet};
use std::sync::LazyLock;

use k3sup_rs_ansible::modules::HostState;
use k3sup_rs_ansible::plan::{affects, reads_files};
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_cluster::protocol::{Change, PathKind, Read, ReadResult};

use super::host::HostRun;
use crate::Run;
use crate::inspect::is_local_host;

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

impl HostRun {
    /// Returns the machine ID, which is the same under all of the machine's inventory names.
    pub(crate) fn machine_id(&self) -> Option<String> {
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

impl Run<'_> {
    /// Invalidates the observations of hosts that `step` may have changed indirectly.
    pub(crate) fn invalidate_other_hosts(&mut self, step: &TaskStep) {
        let control_node = self.context.control_node.as_ref();
        let has_side_effects = control_node.is_some_and(|node| node.take_side_effects());
        if has_side_effects {
            let hosts = self.hosts.iter_mut();
            let local = hosts.filter(|host| is_local_host(&host.fleet.connection_vars()));
            local.for_each(HostRun::invalidate_files);
        }
        if self.context.library.is_user_playbook() && self.hosts.len() > 1 {
            self.invalidate_written_files();
        }
        let mut changes_by_machine: HashMap<Option<String>, Vec<(usize, Vec<Change>)>> =
            HashMap::new();
        let mut may_affect_any_host = has_side_effects
            || matches!(step.task.module.name, "pause" | "wait_for")
            || step.task.loop_.as_ref().is_some_and(|control| control.pause.is_some());
        for (host_index, host) in self.hosts.iter_mut().enumerate() {
            let changes = std::mem::take(&mut host.changes);
            may_affect_any_host |=
                changes.iter().any(|change| matches!(change, Change::Run(_) | Change::Http(_)));
            if !changes.is_empty() {
                changes_by_machine
                    .entry(host.machine_id())
                    .or_default()
                    .push((host_index, changes));
            }
        }
        changes_by_machine.remove(&None);
        may_affect_any_host &= self.context.library.is_user_playbook();
        if changes_by_machine.is_empty() && !may_affect_any_host {
            return;
        }
        for (host_index, host) in self.hosts.iter_mut().enumerate() {
            let aliases = changes_by_machine.get(&host.machine_id()).into_iter().flatten();
            for (_, changes) in aliases.filter(|(other_index, _)| *other_index != host_index) {
                host.invalidate(changes);
            }
            if may_affect_any_host {
                host.invalidate_files();
                host.connect_error = None;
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
