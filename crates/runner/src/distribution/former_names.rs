//! The former names of built-in playbooks and their variables, which users' overrides still use.

use k3sup_rs_ansible::playbook::VarLayer;
use k3sup_rs_ansible::template::Vars;

/// The current and the former name of each renamed playbook.
const PLAYBOOKS: &[[&str; 2]] = &[
    ["delete-node-records.yml", "forget-node.yml"],
    ["k3s/check-agent-token.yml", "k3s/token-of-agents.yml"],
    ["k3s/check-rotation-version.yml", "k3s/bootstrap-source.yml"],
    ["k3s/configure-adopted.yml", "k3s/kept.yml"],
    ["k3s/delete-node-password.yml", "k3s/forget-password.yml"],
    ["k3s/delete-node-records.yml", "k3s/forget-node.yml"],
    ["k3s/secrets-encrypt-verify.yml", "k3s/secrets-encrypt-agree.yml"],
    ["k3s/stop-leaving-server.yml", "k3s/step-back.yml"],
    ["loadbalancer-record-state.yml", "loadbalancer-remember.yml"],
    ["maintain-host.yml", "machine.yml"],
    ["remove-etcd-member.yml", "take-out.yml"],
];

/// The current and the former name of each renamed variable.
const VARIABLES: &[[&str; 2]] = &[
    ["k3s_adopted", "k3s_kept"],
    ["k3sup_firewall_rules", "openings"],
    ["k3sup_joining_hosts", "k3s_install_on"],
    ["k3sup_ready_servers", "doors"],
];

/// Returns the current and the former name of a renamed playbook, given either one.
pub(crate) fn renamed_playbook(name: &str) -> Option<[&'static str; 2]> {
    PLAYBOOKS.iter().copied().find(|names| names.contains(&name))
}

/// Adds each renamed variable to the `computed` ones under both names. A value that the user has set
/// under either name replaces the computed one.
pub(crate) fn add_variable_aliases(computed: &mut VarLayer, inventory: &Vars, extra: &VarLayer) {
    for names @ [current, _] in VARIABLES {
        let configured =
            names.iter().find_map(|name| extra.get(*name).or_else(|| inventory.get(name)));
        if let Some(var) = configured.or(computed.get(*current)).cloned() {
            computed.extend(names.map(|name| (name.to_owned(), var.clone())));
        }
    }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_ansible::template::{Engine, Var};

    use super::*;

    #[test]
    fn both_names_have_one_value_wherever_it_is_set() {
        let var = |name: &str, value: u8| (name.to_owned(), Var::Plain(value.into()));
        let mut computed = VarLayer::from([var("k3s_adopted", 1), var("k3sup_firewall_rules", 1)]);
        let inventory = Vars::new().with(VarLayer::from([var("openings", 2)]));
        add_variable_aliases(&mut computed, &inventory, &[var("k3sup_joining_hosts", 3)].into());
        let condition =
            "[k3s_kept, k3sup_firewall_rules, k3s_install_on] == [1, 2, 3] and doors is undefined";
        assert_eq!(Engine::new().condition(condition, &Vars::new().with(computed)), Ok(true));
    }
}
