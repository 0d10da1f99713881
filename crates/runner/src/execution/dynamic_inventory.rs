//! Adds the hosts and groups that a playbook creates at run time, and reads the inventory again.
//!
//! Such hosts take part in tasks, so they are created with `observe_only` set to `false`. An
//! `implicit` host is in the run only as the control node or as the target of a delegation.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;

use k3sup_rs_ansible::plan::keywords;
use k3sup_rs_ansible::playbook::program::TaskStep;
use k3sup_rs_ansible::playbook::{Play, VarLayer};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::yaml::{SourceDiagnostic, report};
use k3sup_rs_inventory::{CONNECTION_VARIABLES, Host, InventoryAdditions};
use k3sup_rs_template::{Var, Vars};
use serde_json::{Map, Value as Json};

use super::items::loop_iterations;
use super::job::ItemOutcome;
use super::play_setup::{LOCAL_HOST_NAMES, LOCALHOST};
use super::result_conditions::apply_result_conditions;
use crate::event::Status;
use crate::hooks::Hooks;
use crate::hosts::fleet::FleetHost;
use crate::hosts::host::HostRun;
use crate::run::Run;
use crate::variables::vars::PlayVars;

/// The group of the hosts that are in no other group.
const UNGROUPED: &str = "ungrouped";

/// The changes that a playbook has made to the inventory.
#[derive(Default)]
pub(crate) struct InventoryChanges {
    additions: InventoryAdditions,
    /// The hosts that `add_host` created, in order.
    created: Vec<String>,
    /// Whether the hosts' variables and indirect groups lag behind the additions.
    is_unresolved: bool,
}

impl<'run, H: Hooks<'run>> Run<'run, H> {
    /// Adds the host or group that `step` created on the host at index `owner`, and completes its
    /// `outcome`. The keys of any other module's result are chosen by the host, and have no effect.
    pub(crate) fn apply_inventory_changes(
        &mut self,
        step: &TaskStep,
        owner: usize,
        vars: &Vars,
        outcome: &mut ItemOutcome,
    ) {
        let changed = match step.task.module.name {
            _ if outcome.status != Status::Ok => return,
            "add_host" => match outcome.result.get("add_host") {
                Some(Json::Object(host)) => self.add_host(host, &outcome.ssh_arguments),
                _ => return,
            },
            "group_by" => self.group_by(owner, &outcome.result),
            _ => return,
        };
        if changed {
            self.inventory_changes.is_unresolved = true;
            outcome.status = Status::Changed;
        }
        *outcome = apply_result_conditions(&self.context, step, vars, std::mem::take(outcome));
    }

    /// Returns whether the inventory changed.
    fn add_host(&mut self, result: &Map<String, Json>, ssh_arguments: &VarLayer) -> bool {
        let Some(name) = result.get("host_name").and_then(Json::as_str) else { return false };
        let mut changed = !self.fleet.hosts.iter().any(|host| host.name == name);
        if changed {
            self.inventory_changes.created.push(name.to_owned());
            self.insert_host(FleetHost::new(name));
            self.join_group(name, UNGROUPED);
        }
        let known = self.fleet.hosts.iter().find(|host| host.name == name).map(|host| &host.vars);
        let added = self.inventory_changes.additions.host_vars.entry(name.to_owned()).or_default();
        for (key, value) in result.get("host_vars").and_then(Json::as_object).into_iter().flatten()
        {
            let old = added.get(key).or_else(|| known?.get(key));
            // The task has already evaluated the value, and it may contain data from a host.
            let var = ssh_arguments.get(key).cloned().unwrap_or_else(|| Var::Plain(value.clone()));
            changed |= old != Some(&var)
                && !matches!(old, Some(Var::Plain(old) | Var::Template(old)) if old == value);
            added.insert(key.clone(), var);
        }
        for group in string_list(result.get("groups")) {
            changed |= self.add_to_group(name, &group);
        }
        changed
    }

    /// Returns whether the inventory changed.
    fn group_by(&mut self, owner: usize, result: &Map<String, Json>) -> bool {
        let group = result.get("add_group").and_then(Json::as_str);
        let host = self.hosts.get(owner).map(|host| host.name().to_owned());
        let Some((group, host)) = group.zip(host) else { return false };
        let mut changed = self.add_to_group(&host, group);
        for parent in string_list(result.get("parent_groups")) {
            changed |= self.join_group(&host, &parent);
            let children = self.inventory_changes.additions.children.entry(parent).or_default();
            self.inventory_changes.is_unresolved |= children.insert(group.to_owned());
        }
        changed
    }

    /// Makes the host `name` a direct member of `group`. Returns whether it was not a member.
    fn add_to_group(&mut self, name: &str, group: &str) -> bool {
        let members = self.inventory_changes.additions.members.entry(group.to_owned());
        members.or_default().insert(name.to_owned());
        self.join_group(name, group)
    }

    /// Lists the host `name` in `group`. Returns whether it was not listed.
    fn join_group(&mut self, name: &str, group: &str) -> bool {
        let is_listed = |members: &Vec<String>| members.iter().any(|member| member == name);
        if group == "all" || self.fleet.groups.get(group).is_some_and(is_listed) {
            return false;
        }
        if let Some(members) = self.fleet.groups.get_mut(UNGROUPED) {
            members.retain(|member| member != name);
        }
        self.fleet.groups.entry(group.to_owned()).or_default().push(name.to_owned());
        let fleet_hosts = self.fleet.hosts.iter_mut();
        let hosts = fleet_hosts.chain(self.hosts.iter_mut().map(|host| &mut host.fleet));
        for host in hosts.filter(|host| host.name == name) {
            host.groups.remove(UNGROUPED);
            host.groups.insert(group.to_owned());
        }
        true
    }

    /// Adds `host`, which is not in the inventory, to the fleet and the run.
    fn insert_host(&mut self, mut host: FleetHost) {
        // The indices of the other hosts must not change.
        if let Some(existing) = self.hosts.iter_mut().find(|existing| existing.name() == host.name)
        {
            if existing.implicit && host.name == LOCALHOST && host.vars.names().is_empty() {
                self.inventory_changes.additions.host_vars.insert(host.name.clone(), local_vars());
                host.vars = existing.fleet.vars.clone();
            }
            existing.implicit = false;
        } else {
            let mut host_run = HostRun::new(host.clone(), self.fleet.distribution, false);
            host_run.connects_lazily = true;
            self.hosts.push(host_run);
        }
        self.fleet.groups.entry("all".to_owned()).or_default().push(host.name.clone());
        self.fleet.hosts.push(host);
    }

    /// Gives the hosts the variables and parent groups that follow from the playbook's additions.
    pub(crate) fn resolve_inventory_changes(&mut self) -> Result<(), Failure> {
        if !std::mem::take(&mut self.inventory_changes.is_unresolved) {
            return Ok(());
        }
        let mut additions = self.inventory_changes.additions.clone();
        if additions.members.values().any(|members| members.contains(LOCALHOST))
            && !self.fleet.hosts.iter().any(|host| host.name == LOCALHOST)
        {
            additions.host_vars.insert(LOCALHOST.to_owned(), local_vars());
        }
        let mut changed: HashMap<String, FleetHost> = HashMap::new();
        // A built-in playbook keeps the cluster's variables as they were validated.
        let origin =
            self.fleet.origin.as_ref().filter(|_| !self.context.conventions.has_fixed_hosts);
        let hosts = origin.map(|origin| origin.hosts_with(&additions));
        for host in hosts.transpose().map_err(|errors| invalid(&errors))?.unwrap_or_default() {
            changed.insert(host.name.clone(), definition(host));
        }
        // The inventory does not resolve a host whose name it could not contain.
        for host in &self.fleet.hosts {
            if let Some(added) = additions.host_vars.get(&host.name) {
                let vars =
                    host.vars.clone().with(added.clone()).with(Arc::clone(&self.fleet.extra));
                changed.entry(host.name.clone()).or_insert(FleetHost { vars, ..host.clone() });
            }
        }
        let known = self.fleet.hosts.iter().chain(self.hosts.iter().map(|host| &host.fleet));
        let mut memberships = Vec::new();
        for host in known {
            let groups = changed.get(&host.name).into_iter().flat_map(|new| &new.groups);
            let groups = groups.filter(|it| *it != UNGROUPED && !host.groups.contains(*it));
            memberships.extend(groups.map(|group| (host.name.clone(), group.clone())));
        }
        for (name, group) in memberships {
            self.join_group(&name, &group);
        }
        self.update_definitions(&changed);
        self.update_limit();
        Ok(())
    }

    /// Replaces the variables of the hosts in `changed`. A host keeps its role for the whole run.
    fn update_definitions(&mut self, changed: &HashMap<String, FleetHost>) {
        let update = |host: &mut FleetHost| {
            let Some(new) = changed.get(&host.name) else { return false };
            let differs = |name: &&str| host.vars.get(name) != new.vars.get(name);
            let is_moved = CONNECTION_VARIABLES.iter().any(differs);
            host.vars.clone_from(&new.vars);
            host.become_ = new.become_.or(host.become_);
            host.become_user.clone_from(&new.become_user);
            is_moved
        };
        for host in &mut self.fleet.hosts {
            update(host);
        }
        for host in &mut self.hosts {
            let mut new = host.fleet.clone();
            // The session that holds the lock must keep its old login.
            if update(&mut new) {
                host.log_out();
            }
            host.fleet = new;
        }
    }

    /// Applies `--limit` to the hosts that have joined the run.
    fn update_limit(&mut self) {
        let pattern = self.context.options.limit.as_deref().unwrap_or("all");
        let selected = self.fleet.select_among(pattern, true).unwrap_or_default();
        let selected: BTreeSet<&str> = selected.into_iter().collect();
        let hosts = self.hosts.iter().filter(|host| !host.observe_only && !host.implicit);
        let names = hosts.map(HostRun::name).filter(|name| selected.contains(name));
        self.limit.extend(names.map(str::to_owned));
    }

    /// Switches to the `group_vars` and `host_vars` next to the playbook that defines `play`.
    pub(crate) fn use_variable_files_of(&mut self, play: &Play) -> Result<(), Failure> {
        let Some(origin) = &self.fleet.origin else { return Ok(()) };
        let origin = origin.for_playbook_dir(Path::new(&play.place.directory));
        let Some(origin) = origin.map_err(|errors| invalid(&errors))? else { return Ok(()) };
        self.fleet.origin = Some(Arc::new(origin));
        self.inventory_changes.is_unresolved = true;
        self.resolve_inventory_changes()?;
        self.load_localhost_vars()
    }

    /// Gives the implicit `localhost` the variables of the group `all` and its `host_vars`.
    pub(crate) fn load_localhost_vars(&mut self) -> Result<(), Failure> {
        let localhost =
            self.hosts.iter_mut().find(|host| host.implicit && host.name() == LOCALHOST);
        let Some((host, origin)) = localhost.zip(self.fleet.origin.as_ref()) else { return Ok(()) };
        let resolved = origin.unlisted_host(LOCALHOST, local_vars());
        if let Some(resolved) = resolved.map_err(|errors| invalid(&errors))? {
            host.fleet.vars = resolved.vars;
        }
        self.hostvars_cache.take();
        Ok(())
    }

    /// Implements `meta: refresh_inventory`. The playbook's own additions remain.
    pub(crate) fn refresh_inventory(&mut self) -> Result<(), Failure> {
        let Some(origin) = &self.fleet.origin else { return Ok(()) };
        let inventory = origin.read_again().map_err(|errors| invalid(&errors))?;
        let old_hosts = std::mem::take(&mut self.fleet.hosts);
        let mut old_hosts: HashMap<String, FleetHost> =
            old_hosts.into_iter().map(|host| (host.name.clone(), host)).collect();
        let listed = inventory.hosts.into_iter().map(definition);
        let created = self.inventory_changes.created.clone();
        for host in listed.chain(created.iter().map(|name| FleetHost::new(name))) {
            match old_hosts.remove(&host.name) {
                Some(old) => self.fleet.hosts.push(FleetHost { groups: host.groups, ..old }),
                None if created.contains(&host.name) && host.vars.names().is_empty() => {}
                None => self.insert_host(host),
            }
        }
        (self.fleet.groups, self.fleet.origin) = (inventory.groups, inventory.origin);
        let groups: HashMap<&str, &BTreeSet<String>> =
            self.fleet.hosts.iter().map(|host| (host.name.as_str(), &host.groups)).collect();
        for host in &mut self.hosts {
            host.fleet.groups = groups.get(host.name()).copied().cloned().unwrap_or_default();
        }
        let all = self.fleet.hosts.iter().map(|host| host.name.clone()).collect();
        self.fleet.groups.insert("all".to_owned(), all);
        let additions = &mut self.inventory_changes.additions;
        additions.host_vars.retain(|name, _| !old_hosts.contains_key(name));
        for members in additions.members.values_mut() {
            members.retain(|name| !old_hosts.contains_key(name));
        }
        for (group, members) in additions.members.clone() {
            for name in members {
                self.join_group(&name, &group);
            }
        }
        self.inventory_changes.is_unresolved = true;
        self.resolve_inventory_changes()?;
        self.load_localhost_vars()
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
        if self.context.conventions.has_fixed_hosts {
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
                host.vars.push(Arc::clone(&self.fleet.extra));
                host
            });
            let mut host = HostRun::new(host, self.fleet.distribution, false);
            host.implicit = true;
            self.hosts.push(host);
        }
    }
}

/// Returns `host` without a role in the cluster, which only the inventory at the start of a run can
/// give it.
fn definition(host: Host) -> FleetHost {
    FleetHost {
        groups: host.groups,
        vars: host.vars,
        become_: host.r#become.enabled,
        become_user: host.r#become.user,
        ..FleetHost::new(&host.name)
    }
}

/// Returns the variables that make the implicit `localhost` local, whatever the group `all` sets.
fn local_vars() -> VarLayer {
    let vars = [("ansible_connection", "local"), ("ansible_python_interpreter", "python3")];
    vars.map(|(name, value)| (name.to_owned(), Var::Plain(value.into()))).into()
}

fn invalid(diagnostics: &[SourceDiagnostic]) -> Failure {
    Failure::new(ExitCode::BadInput, report(diagnostics))
}

fn string_list(value: Option<&Json>) -> Vec<String> {
    let items = value.and_then(Json::as_array).into_iter().flatten();
    items.filter_map(Json::as_str).map(str::to_owned).collect()
}
