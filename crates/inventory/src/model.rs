//! The resolved inventory that the other modules use.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::yaml::{SourceDiagnostic, SourcePosition};
use k3sup_rs_protocol::layout::{Distribution, Role};
use k3sup_rs_template::host_pattern::{PatternError, select};
use k3sup_rs_template::{HostVars, LookupContext, Var, Vars};

use super::NodeSettings;
use super::connection::{Become, Connection};
use super::origin::InventoryOrigin;

/// Hosts, groups and cluster-wide settings.
#[derive(Clone, Debug)]
pub struct Inventory {
    /// The hosts, in Ansible's order: that of the group `all`.
    pub hosts: Vec<Host>,
    /// The hosts of each group, including `all` and `ungrouped`: direct members first, then those
    /// of child groups. `servers`, `agents` and `loadbalancers` are present whenever an equivalent
    /// group is (`server`, `master`, `agent`, `node`, …).
    pub groups: BTreeMap<String, Vec<String>>,
    /// The groups defined in the files, in order of appearance.
    pub named: Vec<String>,
    /// The direct member hosts of each group.
    pub own_hosts: BTreeMap<String, Vec<String>>,
    /// The direct child groups of each group.
    pub children: BTreeMap<String, Vec<String>>,
    /// The variables of all hosts, for `hostvars`.
    pub host_vars: Arc<HostVars>,
    /// Extra variables from the command line. They already override each host's variables, and code
    /// that adds variables must apply them again.
    pub extra: Arc<BTreeMap<String, Var>>,
    /// The distribution to provision (`distribution`).
    pub distribution: Distribution,
    /// The cluster name (`cluster_name`, or `default` if unset). It is a valid DNS label.
    pub cluster_name: String,
    /// The token that nodes join with (`token`), if the inventory has one.
    pub token: Option<Secret>,
    /// The path that was read.
    pub file: String,
    /// Whether the file did not exist and the built-in inventory of that name was used.
    pub built_in: bool,
    /// Warnings about settings that are valid but likely mistakes.
    pub warnings: Vec<SourceDiagnostic>,
    /// Access to the control node for templates, also used for hosts that are not in any file.
    pub outside: Option<Arc<dyn LookupContext>>,
    /// The files that were read, for the hosts and groups that a playbook adds.
    pub origin: Option<Arc<InventoryOrigin>>,
}

/// A host.
#[derive(Clone, Debug)]
pub struct Host {
    /// The inventory name, which is also the node name.
    pub name: String,
    /// The position where the host first appears.
    pub mark: SourcePosition,
    /// The names of all the host's groups except `all`.
    pub groups: BTreeSet<String>,
    /// The host's role, derived from its groups.
    pub role: Option<Role>,
    /// The host's variables, overridden by extra variables.
    pub vars: Vars,
    /// The source position of each variable defined in a file.
    pub marks: BTreeMap<String, SourcePosition>,
    /// The connection settings.
    pub connection: Connection,
    /// The privilege escalation settings.
    pub r#become: Become,
}

impl Host {
    /// Returns the host's role, derived from its groups.
    pub fn role(&self) -> Option<Role> {
        self.role
    }

    /// Returns the host's settings.
    pub fn settings(&self) -> NodeSettings<'_> {
        NodeSettings::of(&self.vars)
    }

    /// Returns the connection settings.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }
}

impl Inventory {
    /// Returns the names of the hosts that `pattern` selects; see [`select`].
    pub fn select(&self, pattern: &str) -> Result<Vec<String>, PatternError> {
        let hosts: Vec<&str> = self.hosts.iter().map(|host| host.name.as_str()).collect();
        select(pattern, &hosts, &self.groups)
    }

    /// Returns the host named `name`.
    pub fn host(&self, name: &str) -> Option<&Host> {
        self.hosts.iter().find(|host| host.name == name)
    }

    /// Returns the hosts with `role`, in inventory order.
    pub fn with_role(&self, role: Role) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(move |host| host.role == Some(role))
    }

    /// Returns the servers in inventory order.
    pub fn servers(&self) -> impl Iterator<Item = &Host> {
        self.with_role(Role::Server)
    }

    /// Returns the agents in inventory order.
    pub fn agents(&self) -> impl Iterator<Item = &Host> {
        self.with_role(Role::Agent)
    }

    /// Returns the load balancers in inventory order.
    pub fn load_balancers(&self) -> impl Iterator<Item = &Host> {
        self.with_role(Role::LoadBalancer)
    }
}
