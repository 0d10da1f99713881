//! Invalidates the observations that a task on one host makes stale on others: on the same machine
//! under another name, and wherever a command or elapsed time may have had an effect.

use std::collections::HashMap;
use std::sync::LazyLock;

use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_cluster::protocol::Change;

use super::Run;
use super::host::HostRun;
use super::inspect::is_here;

/// The control node's machine ID, which is available before any facts are gathered.
static HERE: LazyLock<String> = LazyLock::new(|| {
    std::fs::read_to_string("/etc/machine-id").unwrap_or_default().trim().to_owned()
});

impl HostRun {
    /// Returns the machine ID, which is the same under all of the machine's inventory names.
    fn machine(&self) -> Option<String> {
        if is_here(&self.fleet.way()) {
            return Some(HERE.clone());
        }
        self.facts().map(|facts| facts.machine_id.clone()).filter(|id| !id.is_empty())
    }
}

impl Run<'_> {
    /// Invalidates the observations of hosts that `step` may have changed indirectly.
    pub(super) fn tell_others(&mut self, step: &TaskStep) {
        let mut made: HashMap<Option<String>, Vec<(usize, Vec<Change>)>> = HashMap::new();
        let mut reaches_far = matches!(step.task.module.name, "pause" | "wait_for");
        for (place, host) in self.hosts.iter_mut().enumerate() {
            let changes = std::mem::take(&mut host.changes);
            reaches_far |= changes.iter().any(|it| matches!(it, Change::Run(_) | Change::Http(_)));
            if !changes.is_empty() {
                made.entry(host.machine()).or_default().push((place, changes));
            }
        }
        made.remove(&None);
        reaches_far &= self.context.library.is_ones_own();
        for (place, host) in self.hosts.iter_mut().enumerate() {
            let twins = made.get(&host.machine()).into_iter().flatten();
            for (_, changes) in twins.filter(|(twin, _)| *twin != place) {
                host.forget(changes);
            }
            if reaches_far {
                host.forget_files();
                host.away = None;
            }
        }
    }
}
