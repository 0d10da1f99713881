//! The exceptions to naming nodes after their machines, which depend on the other hosts.

use std::collections::BTreeSet;

use k3sup_rs_inventory::{NodeSettings, has_two_names};
use k3sup_rs_protocol::Facts;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_template::{Var, Vars};

use crate::Run;

/// A host whose facts are known.
struct Machine<'a> {
    name: &'a str,
    vars: &'a Vars,
    facts: &'a Facts,
}

impl<'a> Machine<'a> {
    fn of(host: &'a HostRun) -> Option<Self> {
        Some(Self { name: host.name(), vars: &host.fleet.vars, facts: host.facts()? })
    }

    /// Returns whether the node may get either of two names that differ.
    fn is_ambiguous(&self) -> bool {
        has_two_names(self.name, self.vars) && !self.facts.hostname.eq_ignore_ascii_case(self.name)
    }

    fn runs_under_inventory_name(&self) -> bool {
        // `restore` lists the nodes of its snapshot, because the hosts may be empty.
        let is_restored = match self.vars.get("k3sup_restored_nodes") {
            Some(Var::Plain(names) | Var::Template(names)) => {
                names.as_array().is_some_and(|all| all.contains(&self.name.into()))
            }
            _ => false,
        };
        self.is_ambiguous()
            && (is_restored
                || self.facts.k3s.iter().any(|it| it.is_own && it.node_name == self.name))
    }
}

/// Returns the hosts whose new nodes get their inventory names instead of their host names.
pub(crate) fn hosts_with_inventory_names(hosts: &[HostRun]) -> BTreeSet<&str> {
    exceptions(&hosts.iter().filter_map(Machine::of).collect::<Vec<_>>())
}

/// A host name does not serve if two machines share it. Nor does it in a cluster that uses inventory
/// names, where a reinstalled node must get its name, and with it its volumes, back.
fn exceptions<'a>(machines: &[Machine<'a>]) -> BTreeSet<&'a str> {
    let uses_inventory_names = machines.iter().any(Machine::runs_under_inventory_name);
    let mut names = BTreeSet::new();
    for Machine { name, facts, .. } in machines.iter().filter(|it| it.is_ambiguous()) {
        let is_new = facts.k3s.iter().all(|it| it.is_own && it.setting("node-name").is_none());
        let is_namesake = |other: &Machine<'_>| {
            other.name != *name && other.facts.hostname.eq_ignore_ascii_case(&facts.hostname)
        };
        if is_new && (uses_inventory_names || machines.iter().any(is_namesake)) {
            names.insert(*name);
        }
    }
    names
}

/// Warns about the nodes that keep another name than the inventory gives them.
pub(crate) fn warn_about_kept_names(run: &Run<'_>) {
    for Machine { name, vars, .. } in run.hosts.iter().filter_map(Machine::of) {
        let actual = run.cluster.node_name(name);
        let given = NodeSettings::of(vars).given_node_name();
        if let Some(given) = given.filter(|given| !given.eq_ignore_ascii_case(actual)) {
            run.context.warn(format!(
                "{name}: its node keeps the name {actual}; `node-name` ({given}) applies only to a \
                 new node"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::k3s::installed::K3sInstallation;
    use serde_json::json;

    use super::*;

    /// Returns the exceptions among the hosts `a`, `b` and `c`, of which `a` may have a node.
    fn exceptions_among(hostnames: [&str; 3], node_of_a: Option<&str>) -> Vec<String> {
        let mut vars = Vars::new();
        vars.set("groups", Var::Plain(json!({ "k3s_cluster": [] })));
        let mut facts = hostnames.map(|it| Facts { hostname: it.to_owned(), ..Facts::default() });
        facts[0].k3s.extend(node_of_a.map(|name| K3sInstallation {
            is_own: true,
            node_name: name.to_owned(),
            settings: [("node-name".to_owned(), vec![name.to_owned()])].into(),
            ..K3sInstallation::default()
        }));
        let hosts = ["a", "b", "c"].into_iter().zip(&facts);
        let machines: Vec<_> =
            hosts.map(|(name, facts)| Machine { name, vars: &vars, facts }).collect();
        exceptions(&machines).into_iter().map(str::to_owned).collect()
    }

    #[test]
    fn an_empty_host_gets_the_name_that_its_node_has_in_the_snapshot() {
        for (restored, expected) in [("a", 1), ("pi", 0)] {
            let mut vars = Vars::new();
            vars.set("groups", Var::Plain(json!({ "k3s_cluster": [] })));
            vars.set("k3sup_restored_nodes", Var::Template(json!([restored])));
            let facts = Facts { hostname: "pi".to_owned(), ..Facts::default() };
            assert_eq!(
                exceptions(&[Machine { name: "a", vars: &vars, facts: &facts }]).len(),
                expected
            );
        }
    }

    #[test]
    fn inventory_names_serve_if_host_names_clash_or_the_cluster_uses_them() {
        let (distinct, clashing) = (["pi1", "pi2", "pi3"], ["ubuntu", "ubuntu", "pi3"]);
        assert!(exceptions_among(distinct, None).is_empty());
        assert!(exceptions_among(distinct, Some("pi1")).is_empty());
        assert_eq!(exceptions_among(distinct, Some("a")), ["b", "c"]);
        assert_eq!(exceptions_among(clashing, None), ["a", "b"]);
        assert_eq!(exceptions_among(clashing, Some("ubuntu")), ["b"]);
    }
}
