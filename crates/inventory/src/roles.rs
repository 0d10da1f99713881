//! Reports hosts that have no role, the groups that were probably meant to give them one, and the
//! groups that give one by accident.

use std::collections::BTreeMap;

use k3sup_rs_core::yaml::{SourceDiagnostic, did_you_mean};
use k3sup_rs_protocol::layout::Role;

use super::connection::Connection;
use super::k3s_ansible::GROUP;
use super::model::{Host, Inventory};
use super::resolve::{ROLE_GROUPS, role_group};
use super::tree::GroupTree;

/// The words for each role in other tools and in everyday use, in the singular.
const SYNONYMS: [(Role, &[&str]); 3] = [
    (Role::Server, &["server", "master", "controlplane", "controller", "control", "manager", "cp"]),
    (Role::Agent, &["agent", "worker", "node", "minion"]),
    (Role::LoadBalancer, &["loadbalancer", "balancer", "lb", "haproxy"]),
];

/// The words that may accompany such a word in a group's name.
const QUALIFIERS: [&str; 7] = ["k3s", "k8s", "kube", "kubernetes", "cluster", "nodes", "hosts"];

/// The maximum number of hosts that a message names.
const NAMES_MAX: usize = 5;

/// Returns the role that a group with this name was probably meant to assign.
fn likely_role(group: &str) -> Option<Role> {
    let group = group.to_ascii_lowercase();
    let words: Vec<&str> = group.split(['_', '-']).collect();
    let significant: String =
        words.iter().copied().filter(|word| !QUALIFIERS.contains(word)).collect();
    let word = if significant.is_empty() { *words.last()? } else { &significant };
    let word = word.trim_suffix('s');
    // A short word is too close to unrelated ones, as `db` is to `lb`.
    let is_like = |synonyms: &[&str]| {
        synonyms.contains(&word)
            || did_you_mean(word, synonyms.iter().copied())
                .is_some_and(|synonym| word.len() > 3 && synonym.get(..1) == word.get(..1))
    };
    SYNONYMS.iter().find(|(_, synonyms)| is_like(synonyms)).map(|(role, _)| *role)
}

/// Reports the hosts that the cluster commands leave out. This is an error only if the cluster has
/// no servers because their group has the wrong name.
pub(super) fn report_hosts_without_role(
    inventory: &Inventory,
    tree: &GroupTree,
    errors: &mut Vec<SourceDiagnostic>,
    warnings: &mut Vec<SourceDiagnostic>,
) {
    let mut by_group: BTreeMap<Option<(&str, Role)>, Vec<&Host>> = BTreeMap::new();
    let is_left_out =
        |host: &&Host| host.role.is_none() && !matches!(host.connection, Connection::Local);
    for host in inventory.hosts.iter().filter(is_left_out) {
        let likely =
            host.groups.iter().filter_map(|group| Some((group.as_str(), likely_role(group)?)));
        let likely = likely.min_by_key(|(_, role)| *role);
        // In an inventory of k3s-ansible, other machines, such as hypervisors, are outside its group.
        let is_outside = inventory.groups.contains_key(GROUP) && !host.groups.contains(GROUP);
        if likely.is_some() || !is_outside {
            by_group.entry(likely).or_default().push(host);
        }
    }
    for (likely, hosts) in by_group {
        let Some(first) = hosts.first() else { continue };
        let names: Vec<&str> =
            hosts.iter().take(NAMES_MAX).map(|host| host.name.as_str()).collect();
        let names = names.join("`, `");
        let subject = match hosts.len() {
            1 => format!("`{names}` has no role and is"),
            2..=NAMES_MAX => format!("`{names}` have no role and are"),
            count => format!("`{names}` and {} more have no role and are", count - NAMES_MAX),
        };
        let message = format!("{subject} not part of the cluster");
        let Some((group, role)) = likely else {
            let hint = "the groups `servers`, `agents` and `loadbalancers` assign roles";
            warnings.push(first.mark.finding(message).hint(hint));
            continue;
        };
        let mark =
            tree.groups.get(group).and_then(|group| group.mark.as_ref()).unwrap_or(&first.mark);
        let meant = role_group(role);
        let hint = format!(
            "`{group}` is probably meant as `{meant}`: rename it, or make it a child of `{meant}`"
        );
        if role == Role::Server && inventory.servers().next().is_none() {
            errors.push(mark.finding("no host is in the group `servers`").hint(hint));
        } else {
            warnings.push(mark.finding(message).hint(hint));
        }
    }
}

/// Reports the groups that give a role to hosts which k3s-ansible leaves alone, such as a general
/// group `servers` beside its own `master`. Making such a host a node is an error.
pub(super) fn report_hosts_outside_cluster(
    inventory: &Inventory,
    tree: &GroupTree,
    errors: &mut Vec<SourceDiagnostic>,
    warnings: &mut Vec<SourceDiagnostic>,
) {
    let is_in_use = |[servers, _]: &[&str; 2]| {
        inventory
            .servers()
            .any(|host| host.groups.contains(GROUP) && host.groups.contains(*servers))
    };
    let Some(own_groups) = [["server", "agent"], ["master", "node"]].into_iter().find(is_in_use)
    else {
        return;
    };
    let is_outside = |host: &&Host| {
        !host.groups.contains(GROUP) && !own_groups.iter().any(|it| host.groups.contains(*it))
    };
    for (role, names) in ROLE_GROUPS {
        // `loadbalancers` is specific enough to have been added for this program.
        for name in names.into_iter().filter(|name| *name != role_group(Role::LoadBalancer)) {
            let Some(mark) = tree.groups.get(name).and_then(|it| it.mark.as_ref()) else {
                continue;
            };
            let members = tree.members(name);
            let mut hosts = members.iter().filter_map(|member| inventory.host(member));
            let Some(host) = hosts.find(is_outside) else { continue };
            let message = format!(
                "`{}` is not in `{GROUP}`, but the group `{name}` makes it one of the cluster's {}",
                host.name,
                role_group(role)
            );
            let hint =
                format!("rename the group or, if that is intended, add the host to `{GROUP}`");
            let diagnostic = mark.finding(message).hint(hint);
            if role == Role::LoadBalancer {
                warnings.push(diagnostic);
            } else {
                errors.push(diagnostic);
            }
        }
    }
}
