//! The hosts of a run: what the engine needs of an inventory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k3sup_rs_cluster::layout::{Distribution, Role};
use k3sup_rs_ansible::inventory::{PatternError, select_among};
use k3sup_rs_core::secret::Secret;
use k3sup_rs_ansible::template::{Outside, Var, Vars};

/// Hosts, groups and what is provisioned on them.
#[derive(Clone, Debug, Default)]
pub struct Fleet {
    /// The hosts, in the inventory's order.
    pub hosts: Vec<FleetHost>,
    /// Groups with all their hosts.
    pub groups: BTreeMap<String, Vec<String>>,
    /// The inventory's directory.
    pub directory: String,
    /// Variables of the command line, above all others.
    pub extra: Arc<BTreeMap<String, Var>>,
    /// What is provisioned.
    pub distribution: Distribution,
    /// The cluster's name.
    pub cluster_name: String,
    /// The cluster's token, the bare secret or its full form.
    pub token: Secret,
    /// The machine that templates may ask, also for hosts that the inventory does not have.
    pub outside: Option<Arc<dyn Outside>>,
}

/// One host.
#[derive(Clone, Debug)]
pub struct FleetHost {
    /// Its name, which is its node's name.
    pub name: String,
    /// What it is for.
    pub role: Option<Role>,
    /// Its groups.
    pub groups: BTreeSet<String>,
    /// Its variables.
    pub vars: Vars,
    /// `ansible_become`: says whether tasks run as another user, whatever the play says.
    pub become_: Option<bool>,
    /// `ansible_become_user`.
    pub become_user: String,
    /// Connection variables that the playbook gives it at present, above the inventory's.
    pub login: BTreeMap<String, Var>,
    /// Its executor is the whole program, which can be installed there.
    pub needs_program: bool,
}

impl FleetHost {
    /// The variables that say how it is reached at present.
    pub(super) fn way(&self) -> Vars {
        self.vars.clone().with(self.login.clone())
    }

    /// A host of which nothing but its name is known.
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
    /// The hosts of `pattern`; see [`k3sup_rs_ansible::inventory::select`]. The product's own groups
    /// are there even when the inventory has none of their hosts.
    pub fn select(&self, pattern: &str) -> Result<Vec<String>, PatternError> {
        Ok(self.select_among(pattern, false)?.into_iter().map(str::to_owned).collect())
    }

    /// The same without copies. Where `all_may_miss`, whatever is not there has no hosts.
    pub(super) fn select_among(
        &self,
        pattern: &str,
        all_may_miss: bool,
    ) -> Result<Vec<&str>, PatternError> {
        let hosts: Vec<&str> = self.hosts.iter().map(|host| host.name.as_str()).collect();
        let is_role = |part: &str| ["servers", "agents", "loadbalancers"].contains(&part);
        select_among(pattern, &hosts, &self.groups, &|part| all_may_miss || is_role(part))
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
