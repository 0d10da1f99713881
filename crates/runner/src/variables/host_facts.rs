//! Records what a run learns about a host: gathered facts, module facts and task results.

use std::sync::Arc;

use k3sup_rs_ansible::modules;
use k3sup_rs_ansible::plan::is_restricted_variable;
use k3sup_rs_ansible::playbook::VarLayer;
use k3sup_rs_protocol::{HostError, Read, ReadResult};
use k3sup_rs_ssh::RemoteError;
use k3sup_rs_template::Var;
use serde_json::{Map, Value as Json};

use crate::context::RunContext;
use crate::execution::job::ItemOutcome;
use crate::hosts::host::HostRun;

/// The facts gathered from a host.
#[derive(Debug, Default)]
pub(crate) struct GatheredFacts {
    facts: Map<String, Json>,
    /// The user who gathered the facts. Some facts describe that user.
    user: Option<String>,
    /// Whether the host has been unchanged since the facts were gathered.
    pub(crate) is_fresh: bool,
    /// Whether a play has asked for the facts. Only then do they override the inventory.
    is_adopted: bool,
    /// The `environment` of that play, which is part of `ansible_env`.
    environment: Map<String, Json>,
    /// Whether facts are available only in `ansible_facts`, and not as variables of their own.
    is_namespaced: bool,
}

impl HostRun {
    /// Records the result of `read`. As in Ansible, facts in a user-defined play stay unchanged
    /// until they are gathered again.
    pub fn record_observation(&mut self, read: Read, response: Result<ReadResult, HostError>) {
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
    pub async fn gather(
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
        (self.gathered.facts, self.gathered.user, self.gathered.is_fresh) = (facts, user, is_fresh);
        self.rebuild_fact_vars();
    }

    /// Records that a play with this `environment` has asked for the gathered facts.
    pub(crate) fn adopt_gathered_facts(&mut self, environment: Map<String, Json>) {
        let was_adopted = std::mem::replace(&mut self.gathered.is_adopted, true);
        if environment != self.gathered.environment {
            self.gathered.environment = environment;
            self.rebuild_fact_vars();
        } else if !was_adopted {
            // The new address tells the cache of host variables that the facts have changed.
            self.fact_vars = self.fact_vars.take().map(|vars| Arc::new((*vars).clone()));
        }
    }

    /// Returns whether a play has gathered facts, in this run or in one that cached them.
    pub(crate) fn has_adopted_facts(&self) -> bool {
        self.gathered.is_adopted
    }

    /// Returns the facts that plays and tasks have asked for, which a later run may reuse.
    pub(crate) fn cacheable_facts(&self) -> Map<String, Json> {
        let gathered = self.gathered.facts.iter().filter(|_| self.gathered.is_adopted);
        let facts = gathered.chain(&self.module_fact_values);
        facts.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// Adds the facts that an earlier run has cached.
    pub(crate) fn restore_facts(&mut self, facts: Map<String, Json>) {
        self.gathered.is_adopted |= facts.contains_key("ansible_hostname");
        self.add_module_facts(facts);
    }

    /// Sets whether facts are variables of their own, besides being in `ansible_facts`.
    pub(crate) fn set_fact_injection(&mut self, injects: bool) {
        let was_namespaced = std::mem::replace(&mut self.gathered.is_namespaced, !injects);
        if was_namespaced == injects && self.fact_vars.is_some() {
            self.rebuild_fact_vars();
        }
    }

    /// Records facts that a module returned.
    pub(crate) fn add_module_facts(&mut self, facts: Map<String, Json>) {
        self.module_fact_values.extend(facts);
        self.rebuild_fact_vars();
    }

    /// Clears all facts until they are gathered again. The variables of `set_fact` remain.
    pub(crate) fn clear_facts(&mut self) {
        let is_namespaced = self.gathered.is_namespaced;
        self.gathered = GatheredFacts { is_namespaced, ..GatheredFacts::default() };
        self.module_fact_values.clear();
        self.rebuild_fact_vars();
    }

    /// Sets a variable on the host.
    pub fn set_var(&mut self, name: impl Into<String>, var: Var) {
        Arc::make_mut(&mut self.registered_vars).insert(name.into(), var);
    }

    /// Stores the variables in the `outcome` of `module`, which is `set_fact` or `include_vars`.
    pub(crate) fn store_variables(&mut self, module: &str, outcome: &ItemOutcome) {
        if outcome.facts.is_empty() {
            return;
        }
        let is_included = module == "include_vars";
        let layer = if is_included { &mut self.included_vars } else { &mut self.registered_vars };
        Arc::make_mut(layer).extend(outcome.facts.clone());
        if outcome.is_cacheable {
            // Facts are displayed and cached, so secrets stay out of them.
            let fact = |(name, var): (&String, &Var)| match var {
                Var::Plain(value) | Var::Template(value) => Some((name.clone(), value.clone())),
                _ => None,
            };
            self.add_module_facts(outcome.facts.iter().filter_map(fact).collect());
        }
    }

    /// Rebuilds the variables from all facts.
    fn rebuild_fact_vars(&mut self) {
        let mut facts = self.gathered.facts.clone();
        if let Some(Json::Object(environment)) = facts.get_mut("ansible_env") {
            environment.extend(self.gathered.environment.clone());
        }
        facts.extend(self.module_fact_values.clone());
        let mut module_facts = self.module_fact_values.clone();
        // Ansible strips the prefix from every name except this one.
        let short = |name: &str| {
            name.strip_prefix("ansible_")
                .filter(|short| *short != "local")
                .unwrap_or(name)
                .to_owned()
        };
        let unprefixed_facts =
            facts.iter().map(|(name, value)| (short(name), value.clone())).collect();
        if self.gathered.is_namespaced {
            facts.retain(|name, _| name == "ansible_local");
            module_facts.clear();
        }
        let mut vars = facts_to_vars(facts);
        vars.insert("ansible_facts".to_owned(), Var::Plain(Json::Object(unprefixed_facts)));
        self.fact_vars = Some(Arc::new(vars));
        self.module_facts = Arc::new(facts_to_vars(module_facts));
    }
}

/// Returns `facts` as untrusted variables, without those that a host must not set.
fn facts_to_vars(facts: Map<String, Json>) -> VarLayer {
    let allowed = facts.into_iter().filter(|(name, _)| !is_restricted_variable(name));
    allowed.map(|(name, value)| (name, Var::Plain(value))).collect()
}
