//! The former names of public methods.

use k3sup_rs_ansible::template::{Engine, Vars};
use k3sup_rs_cluster::layout::{Distribution, Role};
use k3sup_rs_cluster::protocol::{Change, Facts};

use crate::{Library, NodeLocation, OperationLock};

impl Library {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `user_defined`")]
    pub fn of_ones_own(self) -> Self {
        self.user_defined()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `command_name`")]
    pub fn verb(&self, name: &str) -> String {
        self.command_name(name)
    }
}

impl NodeLocation {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `locate`")]
    pub fn of(
        engine: &Engine,
        name: &str,
        role: Role,
        vars: &Vars,
        facts: &Facts,
        distribution: Distribution,
    ) -> Self {
        Self::locate(engine, name, role, vars, facts, distribution)
    }
}

impl OperationLock {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `release`")]
    pub fn give_back(root: &str, id: &str) -> Change {
        Self::release(root, id)
    }
}
