//! Records what a run learns about a host: gathered facts, module facts and task results.

use std::sync::Arc;

use k3sup_rs_ansible::modules;
use k3sup_rs_ansible::plan::is_restricted_variable;
use k3sup_rs_ansible::playbook::VarLayer;
use k3sup_rs_ansible::template::Var;
use k3sup_rs_cluster::protocol::{HostError, Read, ReadResult};
use k3sup_rs_ssh::RemoteError;
use serde_json::{Map, Value as Json};

use crate::context::RunContext;
use crate::hosts::host::HostRun;

/// The facts gathered from a host.
#[derive(Debug, Default)]
pub(crate) struct GatheredFacts {
    facts: Map<String, Json>,
    /// The user who gathered the facts. Some facts describe that user.
    user: Option<String>,
    /// Whether the host has been unchanged since the facts were gathered.
    pub(crate) is_fresh: bool,
}

impl HostRun {
    /// Records the result of `read`. As in Ansible, facts in a user-defined play stay unchanged
    /// until they are gathered again.
    pub(crate) fn record_observation(
        &mut self,
        read: Read,
        response: Result<ReadResult, HostError>,
    ) {
        let updates_facts =
            read == Read::Facts && (self.play.is_none() || self.fact_vars.is_none());
        self.host_state.insert(read, response);
        if updates_facts {
            let user = self.observing_user();
            let is_fresh = self.was_observed_as(user.as_deref());
            self.store_gathered_facts(user, is_fresh);
        }
    }

    /// Gathers facts as `user`, unless the current ones are still valid.
    pub(crate) async fn gather(
        &mut self,
        context: &RunContext<'_>,
        user: Option<&str>,
    ) -> Result<(), RemoteError> {
        if !self.gathered.is_fresh || self.gathered.user.as_deref() != user {
            self.invalidate_reads(&[Read::Facts]);
            self.read(context, user, vec![Read::Facts]).await?;
            self.store_gathered_facts(user.map(str::to_owned), true);
        }
        Ok(())
    }

    fn store_gathered_facts(&mut self, user: Option<String>, is_fresh: bool) {
        let Some(facts) = self.facts().map(modules::facts) else { return };
        // These replace any earlier results of `setup`.
        for name in facts.keys() {
            self.module_fact_values.remove(name);
        }
        self.gathered = GatheredFacts { facts, user, is_fresh };
        self.rebuild_fact_vars();
    }

    /// Records facts that a module returned.
    pub(crate) fn add_module_facts(&mut self, facts: Map<String, Json>) {
        self.module_fact_values.extend(facts);
        self.rebuild_fact_vars();
    }

    /// Clears the facts that modules returned.
    pub(crate) fn clear_facts(&mut self) {
        self.module_fact_values.clear();
        self.rebuild_fact_vars();
    }

    /// Sets a variable on the host.
    pub(crate) fn set_var(&mut self, name: impl Into<String>, var: Var) {
        Arc::make_mut(&mut self.registered_vars).insert(name.into(), var);
    }

    /// Sets several variables on the host.
    pub(crate) fn set_vars(&mut self, vars: VarLayer) {
        if !vars.is_empty() {
            Arc::make_mut(&mut self.registered_vars).extend(vars);
        }
    }

    /// Rebuilds the variables from all facts.
    fn rebuild_fact_vars(&mut self) {
        let mut facts = self.gathered.facts.clone();
        facts.extend(self.module_fact_values.clone());
        // Ansible strips the prefix from every name except this one.
        let short = |name: &str| {
            name.strip_prefix("ansible_")
                .filter(|short| *short != "local")
                .unwrap_or(name)
                .to_owned()
        };
        let unprefixed_facts =
            facts.iter().map(|(name, value)| (short(name), value.clone())).collect();
        let mut vars = facts_to_vars(facts);
        vars.insert("ansible_facts".to_owned(), Var::Plain(Json::Object(unprefixed_facts)));
        self.fact_vars = Some(Arc::new(vars));
        self.module_facts = Arc::new(facts_to_vars(self.module_fact_values.clone()));
    }
}

/// Returns `facts` as untrusted variables, without those that a host must not set.
fn facts_to_vars(facts: Map<String, Json>) -> VarLayer {
    let allowed = facts.into_iter().filter(|(name, _)| !is_restricted_variable(name));
    allowed.map(|(name, value)| (name, Var::Plain(value))).collect()
}
