//! The ways in which a playbook may depart from Ansible's semantics.

/// What the author of a playbook promises, and gets in return. The default is Ansible's behaviour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conventions {
    /// The inventory alone decides the hosts, their order and their logins. All are contacted at the
    /// start, so no play gathers facts, and `localhost` exists only for the tasks delegated to it.
    pub has_fixed_hosts: bool,
    /// A task changes only what its module plans, and nothing in check mode. So an observation stays
    /// valid until such a change affects it.
    pub has_known_effects: bool,
    /// It uses only built-in files and their overrides: no roles, Python modules or settings of
    /// `ansible.cfg`. So any flaw in it is found before it starts.
    pub is_self_contained: bool,
    /// Modules have safer defaults than Ansible's, and check mode predicts their later results.
    pub has_own_defaults: bool,
    /// A host that fails or leaves the play takes no other with it, and `until` outlasts any error.
    pub isolates_failures: bool,
    /// The user sees what the run waits for and warns of as it happens, instead of each task's fields.
    pub reports_progress: bool,
}
