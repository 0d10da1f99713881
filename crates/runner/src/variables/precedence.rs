//! The order in which sources of variables override each other.

use std::sync::Arc;

use k3sup_rs_ansible::playbook::VarLayer;
use k3sup_rs_ansible::playbook::program::TaskVarLayers;
use k3sup_rs_template::Vars;

use super::vars::VarScope;
use crate::hosts::host::HostRun;

/// A source of variables.
#[derive(Clone, Copy, Debug)]
enum Level {
    RoleDefaults,
    /// The inventory's variables, which it has already merged, and the facts above them.
    InventoryAndFacts,
    PlayVars,
    VarsPrompt,
    VarsFiles,
    RoleVars,
    BlockAndTaskVars,
    IncludeVars,
    SetFactAndRegister,
    RoleAndIncludeParams,
    ExtraVars,
    /// The variables that describe the run and the play. A user cannot set them.
    Magic,
}

/// The levels from lowest to highest, with their numbers in Ansible's documentation. Its level 1 is
/// the command line's options, which are keywords and not variables.
const PRECEDENCE: [Level; 12] = [
    Level::RoleDefaults,         // 2
    Level::InventoryAndFacts,    // 3 to 7: groups; 8 to 10: the host; 11: facts
    Level::PlayVars,             // 12
    Level::VarsPrompt,           // 13
    Level::VarsFiles,            // 14
    Level::RoleVars,             // 15
    Level::BlockAndTaskVars,     // 16, 17
    Level::IncludeVars,          // 18
    Level::SetFactAndRegister,   // 19
    Level::RoleAndIncludeParams, // 20, 21
    Level::ExtraVars,            // 22
    Level::Magic,
];

impl VarScope<'_> {
    /// Returns the variables of a task with these `task` layers, on `host` or without any host.
    /// `item_facts` holds the facts that earlier items of its loop have set.
    pub(super) fn layered(
        &self,
        host: Option<&HostRun>,
        task: &TaskVarLayers,
        item_facts: &VarLayer,
    ) -> Vars {
        let play = self.play;
        let mut vars = host.map_or_else(Vars::new, |host| Vars::for_host(host.name()));
        let host_vars = host.and_then(|host| self.hosts.get(host.name()));
        for level in PRECEDENCE {
            let mut push = |layers: &[Arc<VarLayer>]| {
                for layer in layers.iter().filter(|layer| !layer.is_empty()) {
                    vars.push(Arc::clone(layer));
                }
            };
            let of_host = |layer: fn(&HostRun) -> &Arc<VarLayer>| {
                host.map_or(&[][..], |host| std::slice::from_ref(layer(host)))
            };
            match level {
                Level::RoleDefaults => {
                    push(&play.defaults);
                    push(&task.defaults);
                }
                Level::InventoryAndFacts => {
                    if let Some((host, host_vars)) = host.zip(host_vars) {
                        let defaults = defaults_named(self.state_names, &vars, host);
                        vars.push_all(host_vars);
                        vars.push(defaults);
                    }
                }
                Level::PlayVars => push(std::slice::from_ref(&play.vars)),
                Level::VarsPrompt => push(play.answers.as_slice()),
                Level::VarsFiles => {
                    push(host.and_then(|it| play.host_files.get(it.name())).unwrap_or(&play.files));
                }
                Level::RoleVars => [&play.roles, &task.roles].into_iter().for_each(|it| push(it)),
                Level::BlockAndTaskVars => push(&task.own),
                Level::IncludeVars => push(of_host(|host| &host.included_vars)),
                Level::SetFactAndRegister => {
                    push(of_host(|host| &host.registered_vars));
                    vars.push(item_facts.clone());
                }
                Level::RoleAndIncludeParams => push(&task.params),
                Level::ExtraVars => push(std::slice::from_ref(&self.extra)),
                Level::Magic => push(&[&play.names, &play.host_lists, &self.run].map(Arc::clone)),
            }
        }
        vars.with_outside(host_vars.and_then(Vars::outside).cloned())
            .with_defaults(k3sup_rs_inventory::variables::default_value)
            .with_hosts(Arc::clone(&self.hosts))
            .with_others(Some(Arc::clone(&self.others)))
    }
}

/// Returns those of the roles' `defaults` with these `names` that only a variable of the run would hide on `host`.
fn defaults_named(names: &[&str], defaults: &Vars, host: &HostRun) -> VarLayer {
    names
        .iter()
        .filter_map(|&name| Some((name, defaults.get(name)?)))
        .filter(|(name, _)| host.fleet.vars.get(name).or(host.module_facts.get(*name)).is_none())
        .map(|(name, var)| (name.to_owned(), var.clone()))
        .collect()
}
