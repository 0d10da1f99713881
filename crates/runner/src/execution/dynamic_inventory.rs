//! Adds the hosts and groups that a playbook creates at run time, for use by later plays.
//!
//! Such hosts take part in tasks, so they are created with `observe_only` set to `false`. An
//! `implicit` host is in the run only as the control node or as the target of a delegation.

use std::collections::BTreeSet;

use k3sup_rs_ansible::plan::keywords;
use k3sup_rs_ansible::playbook::VarLayer;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::template::{Var, is_safe_name};
use serde_json::{Map, Value as Json};

use super::items::loop_iterations;
use super::job::ItemOutcome;
use super::play_setup::LOCAL_HOST_NAMES;
use crate::Run;
use crate::hosts::fleet::FleetHost;
use crate::hosts::host::HostRun;
use crate::variables::vars::PlayVars;

impl Run<'_> {
    /// Adds the host or group that a task on the host at index `owner` created.
    pub(crate) fn apply_inventory_changes(&mut self, owner: usize, outcome: &ItemOutcome) {
        if let Some(Json::Object(host)) = outcome.result.get("add_host") {
            self.add_host(host);
        }
        if let Some(name) = outcome.result.get("add_group").and_then(Json::as_str) {
            let parents = string_list(outcome.result.get("parent_groups"));
            let host = self.hosts.get(owner).map(|host| host.name().to_owned());
            if let Some(host) = host {
                self.add_to_group(&host, name, &parents);
            }
        }
    }

    fn add_host(&mut self, result: &Map<String, Json>) {
        let Some(name) = result.get("host_name").and_then(Json::as_str) else { return };
        let host_vars = result.get("host_vars").and_then(Json::as_object);
        // The task has already evaluated these values, and they may contain data from a host.
        let var = |(name, value): (&String, &Json)| (name.clone(), Var::Plain(value.clone()));
        let host_vars: VarLayer = host_vars.into_iter().flatten().map(var).collect();
        if !self.fleet.hosts.iter().any(|host| host.name == name) {
            let host = FleetHost::new(name);
            self.fleet.groups.entry("all".to_owned()).or_default().push(name.to_owned());
            // The indices of the other hosts must not change.
            if let Some(existing) = self.hosts.iter_mut().find(|existing| existing.name() == name) {
                (existing.fleet, existing.implicit) = (host.clone(), false);
            } else {
                let mut host_run = HostRun::new(host.clone(), self.fleet.distribution, false);
                host_run.connects_lazily = true;
                self.hosts.push(host_run);
            }
            self.fleet.hosts.push(host);
            self.limit.insert(name.to_owned());
        }
        let groups = string_list(result.get("groups"));
        for group in &groups {
            self.add_to_group(name, group, &[]);
        }
        if groups.is_empty() {
            self.add_to_group(name, "ungrouped", &[]);
        }
        let extra = std::sync::Arc::clone(&self.fleet.extra);
        self.update_host(name, |host| {
            host.vars.push(host_vars.clone());
            host.vars.push(std::sync::Arc::clone(&extra));
        });
    }

    /// Adds the host `name` to `group`, and therefore to `parents`.
    fn add_to_group(&mut self, name: &str, group: &str, parents: &[String]) {
        for group in parents.iter().map(String::as_str).chain([group]) {
            let members = self.fleet.groups.entry(group.to_owned()).or_default();
            if !members.iter().any(|member| member == name) {
                members.push(name.to_owned());
            }
            // The name may come from a fact, so it must not lead to files outside `group_vars`.
            let is_file_name = is_safe_name(group) && !group.contains('/');
            let vars = if is_file_name {
                self.context.library.group_vars(&self.fleet.directory, group)
            } else {
                VarLayer::new()
            };
            self.update_host(name, |host| {
                if group != "all" && host.groups.insert(group.to_owned()) {
                    host.vars.push_below(vars.clone());
                }
            });
        }
    }

    /// Ensures that the run includes every host to which `step` is delegated from the hosts at
    /// `host_indices`. A playbook may delegate to any host.
    pub(crate) fn add_delegate_hosts(
        &mut self,
        step: &TaskStep,
        vars: &PlayVars,
        host_indices: &[usize],
    ) {
        let Some(delegate) = &step.inherited.delegate_to else { return };
        if !self.context.library.is_user_playbook() {
            return;
        }
        let scope = self.scope(vars);
        let mut delegate_names = BTreeSet::new();
        for host in host_indices.iter().filter_map(|index| self.hosts.get(*index)) {
            let step_vars = scope.step(host, step, &VarLayer::new(), VarLayer::new());
            for iteration in loop_iterations(&self.context, step, &step_vars).unwrap_or_default() {
                let vars = scope.step(host, step, &VarLayer::new(), iteration.vars);
                let name = keywords::text(&self.context.engine, Some(delegate), &vars);
                delegate_names.extend(name.ok().flatten());
            }
        }
        for name in delegate_names {
            let is_known = self.hosts.iter().any(|host| host.name() == name);
            if is_known || LOCAL_HOST_NAMES.contains(&&*name) {
                continue;
            }
            let inventory_host = self.fleet.hosts.iter().find(|host| host.name == name).cloned();
            let host = inventory_host.unwrap_or_else(|| {
                let mut host = FleetHost::new(&name);
                host.vars.push(std::sync::Arc::clone(&self.fleet.extra));
                host
            });
            let mut host = HostRun::new(host, self.fleet.distribution, false);
            host.implicit = true;
            self.hosts.push(host);
        }
    }

    /// Modifies a host's definition in both the fleet and the run.
    fn update_host(&mut self, name: &str, change: impl Fn(&mut FleetHost)) {
        self.fleet.hosts.iter_mut().filter(|host| host.name == name).for_each(&change);
        let hosts = self.hosts.iter_mut().filter(|host| host.name() == name);
        hosts.for_each(|host| change(&mut host.fleet));
    }
}

fn string_list(value: Option<&Json>) -> Vec<String> {
    let items = value.and_then(Json::as_array).into_iter().flatten();
    items.filter_map(Json::as_str).map(str::to_owned).collect()
}
