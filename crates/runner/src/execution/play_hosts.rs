//! Selects and orders the hosts of a play, and tracks which of them remain. Hosts are passed around
//! as indices, and a wave is one `serial` batch.

use std::collections::{HashMap, HashSet};

use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::playbook::{HostOrder, Setting};

use super::play::PlayState;
use crate::hooks::Hooks;
use crate::hosts::host::HostRun;
use crate::run::Run;

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Returns the indices of the hosts in `names` that are still in the run. For a user-defined
    /// playbook they are in pattern order, as in Ansible.
    pub fn active_hosts(&self, names: &[String]) -> Vec<usize> {
        let active = self.hosts.iter().enumerate().filter(|(_, host)| !host.is_out);
        let active: HashMap<&str, usize> =
            active.map(|(host_index, host)| (host.name(), host_index)).collect();
        let mut host_indices: Vec<usize> =
            names.iter().filter_map(|name| active.get(name.as_str()).copied()).collect();
        if self.context.conventions.has_fixed_hosts {
            host_indices.sort_unstable();
        }
        host_indices
    }

    /// Returns the indices of the hosts in `names` that are no longer in the run.
    pub(super) fn hosts_that_are_out(&self, names: &[String]) -> Vec<usize> {
        let names: HashSet<&str> = names.iter().map(String::as_str).collect();
        let hosts = self.hosts.iter().enumerate();
        let out = hosts.filter(|(_, host)| host.is_out && names.contains(host.name()));
        out.map(|(host_index, _)| host_index).collect()
    }

    /// Sorts the hosts of a play according to its `order`.
    pub(super) fn sort_hosts(&self, order: HostOrder, hosts: &mut [usize]) {
        let name =
            |host_index: &usize| self.hosts.get(*host_index).map(|host| host.name().to_owned());
        match order {
            HostOrder::Inventory | HostOrder::Rolling => {}
            HostOrder::ReverseInventory => hosts.reverse(),
            HostOrder::Sorted => hosts.sort_by_cached_key(name),
            HostOrder::ReverseSorted => {
                hosts.sort_by_cached_key(name);
                hosts.reverse();
            }
            HostOrder::Shuffle => {
                use rand::seq::SliceRandom as _;
                hosts.shuffle(&mut rand::rng());
            }
        }
    }

    /// Returns the names of the hosts at `host_indices`.
    pub fn host_names(&self, host_indices: &[usize]) -> Vec<String> {
        let hosts = host_indices.iter().filter_map(|host_index| self.hosts.get(*host_index));
        hosts.map(|host| host.name().to_owned()).collect()
    }

    /// Returns whether the host has failed or was lost.
    pub fn is_out(&self, host_index: usize) -> bool {
        self.hosts.get(host_index).is_none_or(|host| host.is_out || host.flow.is_dead())
    }

    /// Removes the hosts that have failed or ended the play from its host lists.
    pub(crate) fn update_remaining_hosts(&self, play_state: &mut PlayState<'_>) {
        let batch = play_state.batch.iter().filter_map(|host_index| self.hosts.get(*host_index));
        let gone = batch.filter(|host| host.flow.is_dead() || host.ended_play);
        let gone: HashSet<&str> = gone.map(HostRun::name).collect();
        play_state.vars.retain_hosts(|name| !gone.contains(name));
    }

    /// Forgets which hosts of `wave` failed at the previous step.
    pub(crate) fn begin_step(&mut self, wave: &[usize]) {
        self.update_hosts(wave, |host| host.failed_current_step = false);
    }

    /// Returns the hosts that share the result of a `run_once` task that the hosts `reaching`
    /// reach. As in Ansible, these are all hosts of the wave, also outside the task's include.
    pub(crate) fn hosts_sharing_result(
        &self,
        play_state: &PlayState<'_>,
        step: &TaskStep,
        reaching: &[usize],
    ) -> Vec<usize> {
        let is_set = !matches!(step.inherited.run_once, None | Some(Setting::Is(false)));
        if !is_set || play_state.is_free || self.context.conventions.isolates_failures {
            return reaching.to_vec();
        }
        let reaching: HashSet<&usize> = reaching.iter().collect();
        let shares = |host_index: &&usize| {
            let is_in_play = |host: &HostRun| !host.ended_play && !host.flow.is_dead();
            reaching.contains(host_index) || self.hosts.get(**host_index).is_some_and(is_in_play)
        };
        play_state.batch.iter().filter(shares).copied().collect()
    }
}
