//! Checks that a host's firewall admits pods. Probes between hosts cannot show that.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem};

use super::inspection::HostInspection;

/// Parts of a listing which show that the user admits pods by other means than their network.
const OTHER_RULES: [&str; 3] = ["allow (incoming)", "cni0", "10.0.0.0/8"];

pub(super) fn check(inspection: &HostInspection) -> Option<Problem> {
    let firewall = inspection.firewall.as_ref().filter(|firewall| !firewall.is_managed)?;
    let (_, pods) = inspection.cluster_networks.iter().find(|(key, _)| *key == "cluster-cidr")?;
    if firewall.rules.contains(pods) || OTHER_RULES.iter().any(|it| firewall.rules.contains(it)) {
        return None;
    }
    let program = &firewall.program;
    let message = format!(
        "{program} is active and has no rule for the pod network {pods}; `firewall: true` adds the \
         cluster's rules"
    );
    let finding = Problem::warning(Check::Network, program, message)
        .advise(Remedy::manual("set `firewall: true` in the inventory").then(Remedy::up()));
    Some(finding.with_impact("pods connect to the API servers and kubelets on the hosts"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::FirewallInspection;

    #[test]
    fn only_a_firewall_that_nobody_opens_for_pods_is_reported() {
        for (rules, is_managed, is_reported) in [
            ("Default: deny (incoming)\n22/tcp ALLOW IN Anywhere", false, true),
            ("Default: deny (incoming)", true, false),
            ("Default: allow (incoming)", false, false),
            ("trusted\n  sources: 10.42.0.0/16", false, false),
        ] {
            let (program, rules) = ("ufw".to_owned(), rules.to_owned());
            let inspection = HostInspection {
                firewall: Some(FirewallInspection { program, rules, is_managed }),
                cluster_networks: vec![("cluster-cidr", "10.42.0.0/16".to_owned())],
                ..HostInspection::default()
            };
            assert_eq!(check(&inspection).is_some(), is_reported, "{inspection:?}");
        }
    }
}
