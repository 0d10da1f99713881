//! Warns about variables that have no effect: misspelt ones, those of another distribution or role,
//! and those of other tools. A variable that a template reads is the user's own, and is exempt.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use k3sup_rs_cluster::k3s::K3S_ONLY;
use k3sup_rs_core::yaml::{SourceDiagnostic, SourcePosition, did_you_mean, edit_distance};
use k3sup_rs_protocol::k3s::flags;
use k3sup_rs_protocol::layout::{Distribution, Role};
use serde_json::Value as Json;

use super::super::k3s_ansible::{ALIASES, GROUP};
use super::super::model::{Host, Inventory};
use super::super::resolve::role_group;
use super::definitions::Definitions;
use super::description::{Variable, alternatives, distribution_name, has_kubernetes};
use super::input::scalar_text;
use super::node_settings::CONFIG;
use super::references::{direct_references, template_of};
use super::{catalog, foreign};

/// The variables that a run computes for the built-in playbooks, and that an inventory overrides.
const RESERVED: [&str; 16] = [
    "doors",
    "entry_address",
    "entry_names",
    "entry_url",
    "k3s_adopted",
    "k3s_config",
    "k3s_datastore",
    "k3s_external",
    "k3s_kept",
    "k3s_source",
    "kubernetes_node",
    "kubernetes_source",
    "layout",
    "loadbalancers",
    "peers",
    "servers",
];

/// Words that resemble one in a cluster variable's name, but mean something else: `app_port` is no
/// misspelling of `api_port`.
const OTHER_WORDS: [&str; 14] = [
    "app",
    "firewalld",
    "ftp",
    "http",
    "id",
    "iface",
    "ip6",
    "k0s",
    "k3d",
    "k9s",
    "ptp",
    "sftp",
    "smtp",
    "tftp",
];

/// One definition of a variable, and the cluster's hosts on which it gives the value.
struct Usage<'a> {
    name: &'a str,
    mark: SourcePosition,
    /// The value, unless it is secret.
    value: Option<&'a Json>,
    hosts: Vec<&'a Host>,
}

impl Usage<'_> {
    fn reaches(&self, roles: &[Role]) -> bool {
        self.hosts.iter().any(|host| host.role.is_some_and(|role| roles.contains(&role)))
    }

    fn no_effect(&self, reason: &str) -> SourceDiagnostic {
        self.mark.finding(format!("`{}` has no effect{reason}", self.name))
    }
}

/// Returns the warnings about the variables of the cluster's hosts.
pub(crate) fn warn_about_unused(
    inventory: &Inventory,
    definitions: &Definitions<'_>,
) -> Vec<SourceDiagnostic> {
    let usages = usages(inventory, definitions);
    let referenced: BTreeSet<String> =
        usages.iter().filter_map(|usage| usage.value).flat_map(direct_references).collect();
    let distribution = inventory.distribution;
    let is_k3s = distribution == Distribution::K3s;
    let mut warnings = Vec::new();
    let mut unsupported = Vec::new();
    for usage in &usages {
        let is_referenced = referenced.contains(usage.name);
        let may_be_foreign = inventory.groups.contains_key(GROUP)
            || ["k3s_", "apiserver_"].iter().any(|prefix| usage.name.starts_with(prefix));
        if RESERVED.contains(&usage.name) {
            warnings.push(reserved(usage));
        } else if let Some(variable) = catalog::find(usage.name) {
            warnings.extend(misplaced(usage, variable, inventory).filter(|_| !is_referenced));
        } else if let Some((_, entry)) =
            foreign::find(usage.name).filter(|_| is_k3s && may_be_foreign)
        {
            let text = usage.value.map(scalar_text);
            let is_harmless = text.is_some_and(|text| entry.harmless.contains(&text.as_str()));
            if !is_harmless
                && (entry.is_essential || !is_referenced)
                && usage.hosts.first().is_some_and(|it| entry.is_missed(usage.name, it, inventory))
            {
                unsupported.push((usage.name, &usage.mark));
            }
        } else if !is_referenced {
            warnings.extend(undescribed(usage, distribution));
        }
    }
    warnings.extend(foreign::summary(&unsupported));
    warnings
}

fn usages<'a>(inventory: &'a Inventory, definitions: &'a Definitions<'_>) -> Vec<Usage<'a>> {
    let mut usages: BTreeMap<(&str, &SourcePosition), Usage<'a>> = BTreeMap::new();
    for host in inventory.hosts.iter().filter(|host| host.role.is_some()) {
        for (name, mark) in &host.marks {
            let usage = usages.entry((name, mark)).or_insert_with(|| Usage {
                name,
                mark: definitions.find(host, name).map_or_else(|| mark.clone(), |found| found.mark),
                value: host.vars.get(name).and_then(template_of),
                hosts: Vec::new(),
            });
            usage.hosts.push(host);
        }
    }
    usages.into_values().collect()
}

fn reserved(usage: &Usage<'_>) -> SourceDiagnostic {
    let message = format!("`{}` replaces a variable of the built-in playbooks", usage.name);
    usage.mark.finding(message).hint(match similar_variable(usage.name) {
        Some(suggestion) => format!("rename it; did you mean `{suggestion}`?"),
        None => "rename it".to_owned(),
    })
}

/// Checks that a cluster variable reaches a host on which it has an effect.
fn misplaced(
    usage: &Usage<'_>,
    variable: &Variable,
    inventory: &Inventory,
) -> Option<SourceDiagnostic> {
    let distribution = inventory.distribution;
    // k3s-ansible inventories often list empty variables for groups that have no hosts.
    if usage.value.is_some_and(|value| value.is_null() || value == "") {
        return None;
    }
    if let Some(required) = variable.distribution.filter(|required| *required != distribution) {
        return Some(wrong_distribution(usage, distribution, required));
    }
    if variable.needs_kubernetes && !has_kubernetes(inventory) {
        let hint = "set `kubernetes_version`, or `distribution: k3s`";
        return Some(usage.no_effect(" without Kubernetes").hint(hint));
    }
    // The samples of k3s-ansible have flags for agents, which a cluster of servers keeps for later.
    let is_for_later = usage.name == "extra_agent_args"
        && inventory.groups.contains_key(GROUP)
        && inventory.agents().next().is_none();
    if !usage.reaches(variable.roles) && !is_for_later {
        let groups = alternatives(variable.roles.iter().map(|role| role_group(*role)));
        return Some(usage.no_effect(" here").hint(format!("it applies to the hosts in {groups}")));
    }
    if variable.name == "loadbalancer_vip" && !may_hold_balancer_vip(inventory) {
        let message = "nothing holds `loadbalancer_vip`: there are no `loadbalancers`, and no \
                       manifest is named kube-vip";
        return Some(usage.mark.finding(message).hint(
            "rename it to `api_vip` for the servers to hold it, or to `loadbalancer_address` if \
             something else does",
        ));
    }
    if variable.name != CONFIG || usage.reaches(&[Role::Server]) {
        return None;
    }
    let settings = usage.value?.as_object()?;
    let applicable = flags::settings_for_role(Role::Agent, settings);
    let key = settings.keys().find(|key| !applicable.contains_key(*key))?;
    let warning = usage.mark.finding(format!("`config`: `{key}` has no effect on agents"));
    Some(warning.hint("it is a setting of the servers"))
}

/// Returns whether the inventory has load balancers, or seems to install kube-vip.
fn may_hold_balancer_vip(inventory: &Inventory) -> bool {
    inventory.load_balancers().next().is_some() || foreign::installs(inventory, "kube-vip")
}

fn wrong_distribution(
    usage: &Usage<'_>,
    actual: Distribution,
    required: Distribution,
) -> SourceDiagnostic {
    usage
        .no_effect(&format!(" with the distribution `{}`", distribution_name(actual)))
        .hint(format!("it needs `distribution: {}`", distribution_name(required)))
}

/// Checks a variable that is not a cluster variable, but may have been meant as one.
fn undescribed(usage: &Usage<'_>, distribution: Distribution) -> Option<SourceDiagnostic> {
    let name = usage.name;
    let is_k3s = distribution == Distribution::K3s;
    if let Some((native, _)) = ALIASES.iter().find(|(_, alias)| *alias == name) {
        if usage.hosts.iter().all(|host| host.marks.contains_key(*native)) {
            return Some(usage.no_effect(&format!(" because `{native}` is set")));
        }
        let is_used = usage.hosts.iter().any(|host| host.vars.get(native).is_some());
        return (!is_used).then(|| usage.no_effect("").hint(format!("did you mean `{native}`?")));
    }
    let setting = name.replace('_', "-");
    let hint = if let Some(suggestion) = similar_variable(name) {
        format!("did you mean `{suggestion}`?")
    } else if name == "node_name" {
        let warning = usage.mark.finding("`node_name` is not supported");
        return Some(warning.hint("a node is named after its host in the inventory"));
    } else if is_node_setting(&setting) {
        if !is_k3s && K3S_ONLY.contains(&setting.as_str()) {
            let hint =
                format!("it needs `distribution: k3s`, and the name `{setting}` in `config`");
            return Some(wrong_distribution(usage, distribution, Distribution::K3s).hint(hint));
        }
        format!("did you mean `{setting}` in `config`?")
    } else if !is_k3s && name.starts_with("k3s_") {
        return Some(wrong_distribution(usage, distribution, Distribution::K3s));
    } else {
        return None;
    };
    Some(usage.mark.finding(format!("`{name}` is not a cluster variable")).hint(hint))
}

/// Returns whether `name` is a key of `config`. A single word is too likely to be the user's own.
pub(crate) fn is_node_setting(name: &str) -> bool {
    name.contains('-') && flags::setting_names().any(|known| known == name)
}

/// The cluster variables and their aliases, each with its [`letters`].
static KNOWN_NAMES: LazyLock<Vec<(&str, String)>> = LazyLock::new(|| {
    let aliases = ALIASES.iter().map(|(_, alias)| *alias);
    let names = catalog::all().map(|variable| variable.name).chain(aliases);
    names.map(|name| (name, letters(name))).collect()
});

fn letters(name: &str) -> String {
    name.replace(['_', '-'], "").to_ascii_lowercase()
}

/// Returns the cluster variable that `name` probably misspells. This tolerates fewer edits than
/// `did_you_mean`, because any name may belong to the user's own playbooks.
pub(super) fn similar_variable(name: &str) -> Option<&'static str> {
    let known = || KNOWN_NAMES.iter().map(|(name, _)| *name);
    let written = letters(name);
    let respelled = KNOWN_NAMES.iter().find(|(_, known)| {
        *known == written
            || written.strip_prefix("k3s") == Some(known)
            || known.strip_suffix("ies").is_some_and(|stem| written.strip_suffix('y') == Some(stem))
    });
    // k3s-ansible has `server_config_yaml` and `agent_config_yaml`.
    let config_of_role = ["server_config", "agent_config"].contains(&name).then_some(CONFIG);
    respelled.map(|(name, _)| *name).or(config_of_role).or_else(|| {
        let edits_max = match name.len() {
            0..=4 => 0,
            5..=11 => 1,
            _ => 2,
        };
        let has_other_word = |known: &str| {
            name.split('_').any(|word| OTHER_WORDS.contains(&word) && !known.contains(word))
        };
        // Each missing letter takes an edit, and counting those is much faster than the distance.
        let lacks_few =
            |from: &str, to: &str| from.chars().filter(|it| !to.contains(*it)).count() <= edits_max;
        let is_near = |known: &&str| {
            known.len().abs_diff(name.len()) <= edits_max
                && lacks_few(name, known)
                && lacks_few(known, name)
        };
        did_you_mean(name, known().filter(is_near))
            .filter(|known| edit_distance(name, known) <= edits_max && !has_other_word(known))
    })
}
