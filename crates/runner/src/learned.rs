//! What a run learns of a host: its facts, what modules found there, and results of tasks.

use std::sync::Arc;

use serde_json::{Map, Value as Json};

use super::context::Context;
use super::host::HostRun;
use k3sup_rs_ansible::modules;
use k3sup_rs_ansible::plan::is_restricted_variable;
use k3sup_rs_ansible::playbook::Layer;
use k3sup_rs_cluster::protocol::{HostError, Observed, Read};
use k3sup_rs_ssh::RemoteError;
use k3sup_rs_ansible::template::Var;

/// The facts that a host said of itself.
#[derive(Debug, Default)]
pub(super) struct Gathered {
    facts: Map<String, Json>,
    /// Who asked: some are about that user.
    user: Option<String>,
    /// Nothing was changed there since.
    pub(super) is_fresh: bool,
}

impl HostRun {
    /// Takes in the answer to `read`. In the plays of a user's own playbook facts stay as they are until
    /// they are gathered again, as in Ansible.
    pub(super) fn see(&mut self, read: Read, answer: Result<Observed, HostError>) {
        let is_wanted = read == Read::Facts && (self.play.is_none() || self.found.is_none());
        self.world.insert(read, answer);
        if is_wanted {
            let user = self.looks_as();
            let is_fresh = self.was_seen_by(user.as_deref());
            self.take_facts(user, is_fresh);
        }
    }

    /// Gathers facts as `user`, unless they would be the same.
    pub(super) async fn gather(
        &mut self,
        context: &Context<'_>,
        user: Option<&str>,
    ) -> Result<(), RemoteError> {
        if !self.gathered.is_fresh || self.gathered.user.as_deref() != user {
            self.forget_reads(&[Read::Facts]);
            self.read(context, user, vec![Read::Facts]).await?;
            self.take_facts(user.map(str::to_owned), true);
        }
        Ok(())
    }

    fn take_facts(&mut self, user: Option<String>, is_fresh: bool) {
        let Some(facts) = self.facts().map(modules::facts) else { return };
        // What `setup` found before is old.
        for name in facts.keys() {
            self.found_by_modules.remove(name);
        }
        self.gathered = Gathered { facts, user, is_fresh };
        self.note_facts();
    }

    /// Takes in facts that a module found.
    pub(super) fn find(&mut self, facts: Map<String, Json>) {
        self.found_by_modules.extend(facts);
        self.note_facts();
    }

    /// Forgets what modules found.
    pub(super) fn clear_facts(&mut self) {
        self.found_by_modules.clear();
        self.note_facts();
    }

    /// Gives the host a variable.
    pub(super) fn learn(&mut self, name: impl Into<String>, var: Var) {
        Arc::make_mut(&mut self.known).insert(name.into(), var);
    }

    /// Gives the host variables.
    pub(super) fn learn_all(&mut self, vars: Layer) {
        if !vars.is_empty() {
            Arc::make_mut(&mut self.known).extend(vars);
        }
    }

    /// Makes variables of all facts.
    fn note_facts(&mut self) {
        let mut facts = self.gathered.facts.clone();
        facts.extend(self.found_by_modules.clone());
        // Ansible shortens all names but this one.
        let short = |name: &str| {
            name.strip_prefix("ansible_")
                .filter(|short| *short != "local")
                .unwrap_or(name)
                .to_owned()
        };
        let all = facts.iter().map(|(name, value)| (short(name), value.clone())).collect();
        let mut vars = variables(facts);
        vars.insert("ansible_facts".to_owned(), Var::Plain(Json::Object(all)));
        self.found = Some(Arc::new(vars));
        self.module_facts = Arc::new(variables(self.found_by_modules.clone()));
    }
}

/// Returns `facts` as untrusted variables, without those that a host must not set.
fn variables(facts: Map<String, Json>) -> Layer {
    let allowed = facts.into_iter().filter(|(name, _)| !is_restricted_variable(name));
    allowed.map(|(name, value)| (name, Var::Plain(value))).collect()
}
