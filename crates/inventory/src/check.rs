//! Validates an inventory: errors for invalid settings, warnings for likely mistakes. A `mark` is
//! the source position (file, line and column) that a diagnostic points to.

use std::collections::BTreeMap;

use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::yaml::{SourceDiagnostic, SourcePosition, did_you_mean};
use k3sup_rs_protocol::layout::{Distribution, Role};
use k3sup_rs_template::Engine;
use serde_json::Value as Json;

use super::connection::{Connection, IGNORED_VARIABLES, KNOWN};
use super::k3s_ansible::GROUP;
use super::model::{Host, Inventory};
use super::names::node_name_problem;
use super::resolve::{ROLE_GROUPS, role_group, roles};
use super::tree::GroupTree;
use super::variables::Definitions;
use super::variables::facts::is_fact;

/// The cluster name when `cluster_name` is not set.
const CLUSTER_NAME_DEFAULT: &str = "default";

/// Reads the cluster-wide variables, which must be the same on all hosts.
pub(super) fn read_cluster_settings(
    inventory: &mut Inventory,
    definitions: &Definitions<'_>,
    errors: &mut Vec<SourceDiagnostic>,
    warnings: &mut Vec<SourceDiagnostic>,
) {
    if let Some((mark, text)) = cluster_wide_string(inventory, definitions, "distribution", errors)
    {
        match text.as_str() {
            "builtin" | "embedded" => inventory.distribution = Distribution::Embedded,
            "k3s" => inventory.distribution = Distribution::K3s,
            other => {
                let diagnostic = mark.finding(format!("unknown distribution `{other}`"));
                errors.push(
                    match did_you_mean(&other.to_lowercase(), ["builtin", "embedded", "k3s"]) {
                        Some(suggestion) => {
                            diagnostic.hint(format!("did you mean `{suggestion}`?"))
                        }
                        None => diagnostic.hint("use `builtin` or `k3s`"),
                    },
                );
            }
        }
    }
    CLUSTER_NAME_DEFAULT.clone_into(&mut inventory.cluster_name);
    if let Some((mark, text)) = cluster_wide_string(inventory, definitions, "cluster_name", errors)
    {
        match node_name_problem(&text) {
            Some(problem) => {
                errors
                    .push(mark.finding(format!("`{text}` is not a valid cluster name: {problem}")));
            }
            // Many Kubernetes playbooks use this variable for the cluster domain: `cluster.local`.
            None if text.contains('.') => {
                let message = format!(
                    "`cluster_name` is `{text}`, which is a domain, not the name of a cluster"
                );
                let hint = format!("using `{CLUSTER_NAME_DEFAULT}` as the cluster name");
                warnings.push(mark.finding(message).hint(hint));
            }
            None => inventory.cluster_name = text,
        }
    }
    if let Some((mark, text)) = cluster_wide_string(inventory, definitions, "token", errors)
        && !text.is_empty()
    {
        if text.chars().any(|c| c.is_control() || c.is_whitespace()) {
            errors.push(mark.finding("`token`: must not contain whitespace or control characters"));
        }
        inventory.token = Some(Secret::new(text));
    }
}

/// Returns the source position and string value of a variable that must be the same on all hosts.
fn cluster_wide_string(
    inventory: &Inventory,
    definitions: &Definitions<'_>,
    name: &str,
    errors: &mut Vec<SourceDiagnostic>,
) -> Option<(SourcePosition, String)> {
    let engine = Engine::new();
    let lookup = Json::String(format!("{{{{ {name} }}}}"));
    let mut common: Option<(&Host, SourcePosition, String)> = None;
    for host in &inventory.hosts {
        if host.vars.get(name).is_none() {
            continue;
        }
        let definition = definitions.find(host, name);
        let mark = definition.as_ref().map_or(&host.mark, |found| &found.mark).clone();
        // A token such as `0123` is text, not an octal number.
        let spelling = definition.and_then(|found| found.spelling());
        let evaluated = || engine.evaluate(&lookup, &host.vars).map(|evaluated| evaluated.value);
        let text = match spelling.map_or_else(evaluated, |text| Ok(text.into())) {
            Ok(Json::String(text)) => text,
            Ok(Json::Number(number)) => number.to_string(),
            Ok(Json::Null) => continue,
            Ok(_) => {
                errors.push(mark.finding(format!("`{name}`: it must be a string")));
                return None;
            }
            Err(error) => {
                errors.push(mark.finding(format!("`{name}`: {error}")));
                return None;
            }
        };
        match &common {
            Some((first, _, first_text)) if *first_text != text => {
                errors.push(mark.finding(format!(
                    "`{name}` differs between hosts `{}` and `{}`",
                    first.name, host.name
                )));
                return None;
            }
            Some(_) => {}
            None => common = Some((host, mark, text)),
        }
    }
    common.map(|(_, mark, text)| (mark, text))
}

/// Warns about names that are likely mistakes.
pub(super) fn check_names(inventory: &Inventory, warnings: &mut Vec<SourceDiagnostic>) {
    for host in &inventory.hosts {
        warn_unknown_connection_variables(host, warnings);
        if inventory.groups.contains_key(&host.name) {
            warnings.push(host.mark.finding(format!("`{}` is both a host and a group", host.name)));
        }
    }
}

/// Checks each cluster host, on its own and for conflicts with other hosts.
pub(super) fn check_hosts(inventory: &Inventory, errors: &mut Vec<SourceDiagnostic>) {
    let mut addresses: BTreeMap<String, &Host> = BTreeMap::new();
    for host in &inventory.hosts {
        let roles: Vec<Role> = roles(&host.groups).collect();
        if let [first, second, ..] = roles.as_slice() {
            errors.push(host.mark.finding(format!(
                "host `{}` is in two roles: {} and {}",
                host.name,
                role_group(*first),
                role_group(*second)
            )));
        }
        let Some(role) = host.role else { continue };
        // With k3s-ansible, an inventory name does not have to be the node's name.
        let has_other_name =
            inventory.distribution == Distribution::K3s && inventory.groups.contains_key(GROUP);
        if role != Role::LoadBalancer
            && !has_other_name
            && let Some(problem) = node_name_problem(&host.name)
        {
            let message = format!("`{}` is not a valid node name: {problem}", host.name);
            errors.push(host.mark.finding(message));
        }
        let Some(address) = address(host) else { continue };
        match addresses.get(&address) {
            Some(other) => {
                let address_mark =
                    |host: &Host| host.marks.get("ansible_host").unwrap_or(&host.mark).clone();
                errors.push(address_mark(host).finding(format!(
                    "host `{}` has the same address and port ({address}) as `{}` on line {}",
                    host.name,
                    other.name,
                    address_mark(other).line
                )));
            }
            None => {
                addresses.insert(address, host);
            }
        }
    }
}

/// The port assumed for a host that specifies none.
const SSH_PORT: u16 = 22;

fn address(host: &Host) -> Option<String> {
    match &host.connection {
        Connection::Ssh(ssh) => {
            let port = ssh.port.unwrap_or(SSH_PORT);
            Some(format!("{}:{port}", ssh.address.to_ascii_lowercase()))
        }
        Connection::Lab { address } => Some(address.to_string()),
        Connection::Container(container) => {
            Some(format!("{} {}", container.program, container.name))
        }
        Connection::Local => None,
    }
}

/// Warns about variables that look like Ansible connection variables but are not supported.
fn warn_unknown_connection_variables(host: &Host, warnings: &mut Vec<SourceDiagnostic>) {
    for (name, mark) in &host.marks {
        let name = name.as_str();
        if !name.starts_with("ansible_")
            || KNOWN.contains(&name)
            || crate::BECOME_VARIABLES.contains(&name)
            || IGNORED_VARIABLES.contains(&name)
            || is_fact(name, &host.vars)
        {
            continue;
        }
        let diagnostic = mark.finding(format!("`{name}` is not supported and is ignored"));
        warnings.push(match did_you_mean(name, KNOWN) {
            Some(suggestion) => diagnostic.hint(format!("did you mean `{suggestion}`?")),
            None => diagnostic,
        });
    }
}

/// Returns whether a server counts towards the quorum of the cluster's own store.
fn is_voter(server: &Host) -> bool {
    let runs_only_the_api =
        || Engine::new().condition("server_role == 'control-plane'", &server.vars) == Ok(true);
    let has = |name| server.vars.get(name).is_some();
    !(has("datastore_endpoint") || (has("server_role") && runs_only_the_api()))
}

/// Checks the groups that assign roles.
pub(super) fn check_role_groups(
    inventory: &Inventory,
    tree: &GroupTree,
    errors: &mut Vec<SourceDiagnostic>,
    warnings: &mut Vec<SourceDiagnostic>,
) {
    let servers: Vec<&Host> = inventory.servers().collect();
    let server_group_mark = ROLE_GROUPS
        .iter()
        .filter(|(role, _)| *role == Role::Server)
        .flat_map(|(_, names)| names)
        .find_map(|name| tree.groups.get(*name)?.mark.as_ref());
    let count = servers.iter().filter(|host| is_voter(host)).count();
    match (server_group_mark, servers.as_slice()) {
        (Some(mark), []) => {
            errors.push(
                mark.finding("the server group has no hosts")
                    .hint("a cluster needs at least one server, three to survive the loss of one"),
            );
        }
        (Some(mark), _) if count > 0 && count.is_multiple_of(2) => {
            warnings.push(
                mark.finding(format!(
                    "{count} servers tolerate no more failures than {}",
                    count - 1
                ))
                .hint("use an odd number of servers"),
            );
        }
        _ => {}
    }
    let lacks_servers = servers.is_empty() && inventory.hosts.iter().any(|it| it.role.is_some());
    if let (None, true, Some(host)) = (server_group_mark, lacks_servers, inventory.hosts.first()) {
        warnings.push(host.mark.finding(format!(
            "the inventory assigns roles but has no group `{}`",
            role_group(Role::Server)
        )));
    }
}
