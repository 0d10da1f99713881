//! What a command is about to do, as far as rules ask.

use k3sup_rs_cluster::change_plan::{ChangePlan, SettingChange};
use k3sup_rs_protocol::health::Applications;
use k3sup_rs_protocol::k3s::flags::{self, Hazard};
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_runner::hosts::host::HostRun;

use crate::Run;
use crate::transaction::keeps_changes;

/// The way in which an operation restarts nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RestartKind {
    /// With the files that they have.
    #[default]
    Service,
    /// By a reboot, which starts only an enabled service.
    Reboot,
    /// After it has replaced the binary.
    NewBinary,
    /// After it has written the token file.
    NewToken,
    /// After it has written all files of the inventory.
    NewSettings,
    /// After it has replaced the node's own certificates.
    NewCertificates,
    /// At a later boot. The power may fail in any case, so nothing that it would lose stops the command.
    Outage,
}

/// The changes that rules judge.
#[derive(Default)]
pub(crate) struct Intent {
    /// The settings that differ from those last applied.
    pub(crate) settings: Vec<SettingChange>,
    /// The hosts whose nodes restart.
    pub(crate) restarting: Vec<String>,
    pub(crate) restart: RestartKind,
    /// The hosts whose nodes are drained, unless their settings turn that off.
    pub(crate) draining: Vec<String>,
    /// Whether no host has a node yet.
    pub(crate) is_new: bool,
    /// Whether `--tags` selects only some tasks.
    pub(crate) is_partial: bool,
    /// Whether the user has passed `--keep-changes`.
    pub(crate) keeps_changes: bool,
    /// Whether the run is a step of a restore, which has stopped the pods and must finish.
    pub(crate) is_restoring: bool,
    /// Whether a check that cannot be made is only reported.
    pub(crate) tolerates_unknowns: bool,
    /// The applications, if the plan has listed them already.
    pub(crate) applications: Option<Applications>,
}

impl Intent {
    /// Returns what the options of `run` say. It changes no setting, and restarts no node.
    pub(crate) fn of(run: &Run<'_>) -> Self {
        let is_strict =
            run.policy.envelope().is_some_and(|envelope| !envelope.spec.tolerates_unknowns());
        Self {
            tolerates_unknowns: !is_strict || keeps_changes(run),
            is_partial: !run.context.options.tags.is_empty(),
            keeps_changes: keeps_changes(run),
            is_restoring: run.context.options.past_fence,
            ..Self::default()
        }
    }

    /// Returns the intent to restart those nodes within `--limit` that `restarts` selects.
    pub(crate) fn restarting(
        run: &Run<'_>,
        restart: RestartKind,
        restarts: impl Fn(&HostRun) -> bool,
    ) -> Self {
        let is_node = |host: &HostRun| matches!(host.fleet.role, Some(Role::Server | Role::Agent));
        let hosts =
            run.hosts.iter().filter(|host| is_node(host) && !host.observe_only && restarts(host));
        Self {
            restarting: hosts.map(|host| host.name().to_owned()).collect(),
            restart,
            ..Self::of(run)
        }
    }

    /// Returns the intent to apply the inventory according to `plan`.
    pub(crate) fn applying(run: &Run<'_>, plan: &ChangePlan) -> Self {
        Self {
            settings: plan.settings.clone(),
            restarting: plan.nodes.get("restart").cloned().unwrap_or_default(),
            restart: RestartKind::NewSettings,
            ..Self::of(run)
        }
    }

    pub(super) fn restarts(&self, host: &HostRun) -> bool {
        self.restarting.iter().any(|name| name == host.name())
    }

    pub(super) fn drains(&self, host: &HostRun) -> bool {
        self.draining.iter().any(|name| name == host.name())
    }

    /// Returns the changed keys of `config` that have a hazard in the table of flags.
    pub(super) fn hazards(&self) -> impl Iterator<Item = (&'static str, Hazard, &SettingChange)> {
        self.settings.iter().filter_map(|change| {
            let flag = flags::find(change.name.strip_prefix("config.")?)?;
            Some((flag.name, flag.hazard?, change))
        })
    }

    /// Returns the new entries of `disable`.
    pub(super) fn newly_listed(&self) -> Vec<String> {
        let lists =
            self.hazards().filter(|(_, hazard, _)| matches!(hazard, Hazard::DisablesListed));
        lists.flat_map(|(.., change)| new_words(change)).collect()
    }

    /// Returns the components that `disable` or a switch of their own newly turns off.
    pub(super) fn newly_disabled(&self) -> Vec<String> {
        let switched = self.hazards().filter_map(|(_, hazard, change)| match hazard {
            Hazard::Disables(name) if new_words(change).iter().any(|word| word == "true") => {
                Some(name.to_owned())
            }
            _ => None,
        });
        switched.chain(self.newly_listed()).collect()
    }
}

/// Returns the words that only the new value has, in lower case.
fn new_words(change: &SettingChange) -> Vec<String> {
    let is_separator = |letter: char| !letter.is_alphanumeric() && !"-_./".contains(letter);
    let [before, mut after] = [&change.before, &change.after].map(|value| {
        value
            .iter()
            .flat_map(|text| text.split(is_separator))
            .map(str::to_lowercase)
            .collect::<Vec<_>>()
    });
    after.retain(|word| !before.contains(word));
    after
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_a_hyphen_is_one_word() {
        let [before, after] =
            ["[traefik]", "[traefik, local-storage]"].map(|list| Some(list.to_owned()));
        assert_eq!(
            new_words(&SettingChange { before, after, ..SettingChange::default() }),
            ["local-storage"]
        );
    }
}
