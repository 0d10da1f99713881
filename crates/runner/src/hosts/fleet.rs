//! The hosts of a run, reduced to what the engine needs from an inventory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k3sup_rs_core::secret::Secret;
use k3sup_rs_inventory::InventoryOrigin;
use k3sup_rs_protocol::layout::{Distribution, Role};
use k3sup_rs_template::host_pattern::{PatternError, select_among};
use k3sup_rs_template::{LookupContext, Var, Vars};

/// The hosts and groups of a run, and the distribution to provision on them.
#[derive(Clone, Debug, Default)]
pub struct Fleet {
    /// The hosts, in inventory order.
    pub hosts: Vec<FleetHost>,
    /// Each group with all of its hosts.
    pub groups: BTreeMap<String, Vec<String>>,
    /// The inventory's directory.
    pub directory: String,
    /// The variables from the command line, which override all others.
    pub extra: Arc<BTreeMap<String, Var>>,
    /// The distribution to provision.
    pub distribution: Distribution,
    /// The cluster's name.
    pub cluster_name: String,
    /// The cluster's token, either the bare secret or the full form.
    pub token: Secret,
    /// The control node access for templates, which also serves hosts that are not in the
    /// inventory.
    pub outside: Option<Arc<dyn LookupContext>>,
    /// The inventory's files, for the hosts and groups that a playbook adds.
    pub origin: Option<Arc<InventoryOrigin>>,
}

/// One host.
#[derive(Clone, Debug)]
pub struct FleetHost {
    /// The host's name, which is also its node's name.
    pub name: String,
    /// The host's role in the cluster.
    pub role: Option<Role>,
    /// The host's groups.
    pub groups: BTreeSet<String>,
    /// The host's variables.
    pub vars: Vars,
    /// `ansible_become`: whether tasks run as another user, overriding the play's setting.
    pub become_: Option<bool>,
    /// `ansible_become_user`.
    pub become_user: String,
    /// The connection variables that the playbook currently sets, which override the inventory's.
    pub login: BTreeMap<String, Var>,
    /// Whether the host's executor must be the full k3sup-rs binary instead of the small one, so
    /// that it can be installed there.
    pub needs_program: bool,
}

impl FleetHost {
    /// Returns the variables that currently determine how the host is reached.
    pub(crate) fn connection_vars(&self) -> Vars {
        self.vars.clone().with(self.login.clone())
    }

    /// Creates a host that has only a name.
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            role: None,
            groups: BTreeSet::new(),
            vars: Vars::for_host(name),
            become_: None,
            become_user: "root".to_owned(),
            login: BTreeMap::new(),
            needs_program: false,
        }
    }
}

impl Fleet {
    /// Returns the hosts that match `pattern` (see [`k3sup_rs_template::host_pattern::select`]). The built-in role
    /// groups always exist, even if the inventory has no hosts in them.
    pub fn select(&self, pattern: &str) -> Result<Vec<String>, PatternError> {
        Ok(self.select_among(pattern, false)?.into_iter().map(str::to_owned).collect())
    }

    /// Like `select`, but borrows the names. If `allow_unknown` is set, any unknown name matches no
    /// hosts instead of being an error.
    pub(crate) fn select_among(
        &self,
        pattern: &str,
        allow_unknown: bool,
    ) -> Result<Vec<&str>, PatternError> {
        let hosts: Vec<&str> = self.hosts.iter().map(|host| host.name.as_str()).collect();
        let is_role_group = |part: &str| ["servers", "agents", "loadbalancers"].contains(&part);
        select_among(pattern, &hosts, &self.groups, &|part| allow_unknown || is_role_group(part))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fleet() -> Fleet {
        let host = |name: &str| FleetHost {
            name: name.to_owned(),
            role: None,
            groups: BTreeSet::new(),
            vars: Vars::for_host(name),
            become_: None,
            become_user: "root".to_owned(),
            login: BTreeMap::new(),
            needs_program: false,
        };
        Fleet {
            hosts: ["s1", "s2", "s3", "a1"].map(host).to_vec(),
            groups: BTreeMap::from([
                ("servers".to_owned(), ["s1", "s2", "s3"].map(str::to_owned).to_vec()),
                ("first".to_owned(), vec!["s1".to_owned(), "a1".to_owned()]),
            ]),
            ..Fleet::default()
        }
    }

    #[test]
    fn patterns_are_those_of_ansible() {
        for (pattern, expected) in [
            ("all", "s1 s2 s3 a1"),
            ("servers:!s1", "s2 s3"),
            ("!s1:servers", "s2 s3"),
            ("servers:&first", "s1"),
            ("a1,s1", "a1 s1"),
            ("s*", "s1 s2 s3"),
            ("agents", ""),
            ("servers[0]", "s1"),
            ("~s[12]", "s1 s2"),
        ] {
            assert_eq!(fleet().select(pattern).unwrap().join(" "), expected, "{pattern}");
        }
        assert_eq!(
            fleet().select("all:x").unwrap_err().to_string(),
            "no host or group matches `x`"
        );
    }
}
