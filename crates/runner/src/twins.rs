//! What a task on one host makes old on others: on the same machine under another name, and wherever a
//! command or the time that passed may have had an effect.

use std::collections::HashMap;
use std::sync::LazyLock;

use super::Run;
use super::host::HostRun;
use super::inspect::is_here;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_cluster::protocol::Change;

/// What this machine is known by, also before it was looked at.
static HERE: LazyLock<String> = LazyLock::new(|| {
    std::fs::read_to_string("/etc/machine-id").unwrap_or_default().trim().to_owned()
});

impl HostRun {
    /// What its machine is known by under all its names.
    fn machine(&self) -> Option<String> {
        if is_here(&self.fleet.way()) {
            return Some(HERE.clone());
        }
        self.facts().map(|facts| facts.machine_id.clone()).filter(|id| !id.is_empty())
    }
}

impl Run<'_> {
    /// Sees to it that hosts are looked at again where `step` may have changed them from elsewhere.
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
