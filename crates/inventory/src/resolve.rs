//! Resolves groups and hosts into an inventory: membership, variable precedence and typed settings.
//!
//! Precedence from lowest to highest (Ansible's default): variables of `all` and of groups in the
//! inventory, parents before children, then by priority and name; `group_vars/all`; `group_vars` of
//! groups in the same order; inline host variables; `host_vars`; magic variables
//! (`inventory_hostname`, `groups`, …); the command line. Files next to the playbook override the
//! same files next to the inventory.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use k3sup_rs_core::yaml::SourceDiagnostic;
use k3sup_rs_protocol::layout::{Distribution, Role};
use k3sup_rs_template::{Engine, HostVars, Var};
use serde_json::{Value as Json, json};

use super::check;
use super::connection::ConnectionVarsReader;
use super::extra;
use super::k3s_ansible;
use super::layers::{UnvalidatedHost, VariableLayers};
use super::model::{Host, Inventory};
use super::roles::{report_hosts_outside_cluster, report_hosts_without_role};
use super::source::{InventoryDocument, InventorySources};
use super::tree::{ALL, GroupTree, RawHost};
use super::variables::{self, Definitions};

/// The groups that assign each role. The first name is the one that playbooks use.
pub(super) const ROLE_GROUPS: [(Role, [&str; 3]); 3] = [
    (Role::Server, ["servers", "server", "master"]),
    (Role::Agent, ["agents", "agent", "node"]),
    (Role::LoadBalancer, ["loadbalancers", "loadbalancer", "lb"]),
];

/// The file name shown in diagnostics about command-line variables.
pub(super) const COMMAND_LINE: &str = "--extra-vars";

/// The intended use of the hosts. Each later variant requires stricter validation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ValidationLevel {
    /// Listing the hosts.
    Names,
    /// Running tasks on the hosts.
    Hosts,
    /// Building a cluster from the hosts.
    #[default]
    Cluster,
}

impl Inventory {
    /// Resolves `sources` as a cluster inventory, without I/O. Reports all errors together, in file
    /// order.
    pub fn resolve(sources: &InventorySources) -> Result<Self, Vec<SourceDiagnostic>> {
        Self::resolve_for(sources, ValidationLevel::Cluster)
    }

    /// Resolves `sources`, validating only as much as `need` requires.
    pub fn resolve_for(
        sources: &InventorySources,
        need: ValidationLevel,
    ) -> Result<Self, Vec<SourceDiagnostic>> {
        Self::resolve_with_documents(sources, need, &[])
    }

    /// Like [`Inventory::resolve_for`]. `extra_documents` are the origin of the extra variables.
    pub(super) fn resolve_with_documents(
        sources: &InventorySources,
        need: ValidationLevel,
        extra_documents: &[InventoryDocument],
    ) -> Result<Self, Vec<SourceDiagnostic>> {
        let mut tree = GroupTree::read(&sources.inventory);
        let mut errors = std::mem::take(&mut tree.errors);
        if tree.is_circular {
            return Err(sort_diagnostics(errors));
        }
        // Checks that span all hosts and groups are unreliable if one of them failed to parse.
        let is_tree_complete = errors.is_empty();
        let mut warnings = sources.warnings.clone();
        warnings.append(&mut tree.warnings);
        let mut connection_errors = Vec::new();
        let mut build = |groups: BTreeMap<String, Vec<String>>| {
            build_inventory(
                sources,
                extra::variables(&sources.extra, extra_documents),
                &tree,
                groups,
                &mut errors,
                &mut connection_errors,
                &mut warnings,
            )
        };
        let mut inventory = build(group_members(&tree));
        // The variables that assign roles are known only once the groups have been resolved.
        if let Some(groups) = k3s_ansible::with_named_groups(&inventory) {
            inventory = build(groups);
        }
        check::check_names(&inventory, &mut warnings);
        if need >= ValidationLevel::Hosts {
            errors.append(&mut connection_errors);
        } else {
            warnings.append(&mut connection_errors);
        }
        let (mut cluster_errors, mut cluster_warnings) = (Vec::new(), Vec::new());
        let definitions = Definitions::new(sources, extra_documents);
        check::read_cluster_settings(
            &mut inventory,
            &definitions,
            &mut cluster_errors,
            &mut cluster_warnings,
        );
        let mut check_cluster = |inventory: &mut Inventory| {
            let (errors, warnings) = (&mut cluster_errors, &mut cluster_warnings);
            // These warnings would mislead if the distribution could not be read.
            if errors.is_empty() {
                warnings.extend(variables::warn_about_unused(inventory, &definitions));
            }
            variables::normalize_inventory(inventory, &definitions, errors, warnings);
            if is_tree_complete {
                report_hosts_without_role(inventory, &tree, errors, warnings);
                report_hosts_outside_cluster(inventory, &tree, errors, warnings);
            }
        };
        if need == ValidationLevel::Cluster {
            check_cluster(&mut inventory);
            errors.append(&mut cluster_errors);
            warnings.append(&mut cluster_warnings);
            check::check_hosts(&inventory, &mut errors);
            if is_tree_complete {
                check::check_role_groups(&inventory, &tree, &mut errors, &mut warnings);
            }
        } else if need == ValidationLevel::Names && inventory.describes_cluster() {
            // A listing shows the variables as written, and helps to find what is wrong with them.
            check_cluster(&mut inventory.clone());
            warnings.extend(cluster_errors.into_iter().chain(cluster_warnings));
        }
        inventory.warnings = sort_diagnostics(warnings);
        if errors.is_empty() { Ok(inventory) } else { Err(sort_diagnostics(errors)) }
    }

    fn describes_cluster(&self) -> bool {
        self.distribution == Distribution::K3s || self.hosts.iter().any(|host| host.role.is_some())
    }
}

fn sort_diagnostics(diagnostics: Vec<SourceDiagnostic>) -> Vec<SourceDiagnostic> {
    diagnostics.into_iter().collect::<BTreeSet<_>>().into_iter().collect()
}

/// Returns the hosts of every group, in Ansible's order.
fn group_members(tree: &GroupTree) -> BTreeMap<String, Vec<String>> {
    let mut groups: BTreeMap<String, Vec<String>> =
        tree.order.iter().map(|name| (name.clone(), tree.members(name))).collect();
    if !ROLE_GROUPS.iter().flat_map(|(_, names)| names).any(|name| groups.contains_key(*name)) {
        return groups;
    }
    // Cluster playbooks use one group name per role, whichever alias the inventory uses.
    for (_, names) in ROLE_GROUPS {
        let [canonical, ..] = names;
        let mut seen = BTreeSet::new();
        let all = names.iter().filter_map(|name| groups.get(*name)).flatten();
        let hosts = all.filter(|host| seen.insert(*host)).cloned().collect();
        groups.insert(canonical.to_owned(), hosts);
    }
    groups
}

/// Returns the depth of each group. `all` is the ancestor of every other group.
fn depths(tree: &GroupTree) -> BTreeMap<&str, usize> {
    let mut depths: BTreeMap<&str, usize> =
        tree.groups.keys().map(|name| (name.as_str(), usize::from(name != ALL))).collect();
    // There are no cycles at this point, so the loop ends after one round per level.
    loop {
        let mut changed = false;
        for (name, group) in &tree.groups {
            let child_depth = depths.get(name.as_str()).copied().unwrap_or_default() + 1;
            for child in &group.children {
                if let Some(depth) = depths.get_mut(child.as_str())
                    && *depth < child_depth
                {
                    *depth = child_depth;
                    changed = true;
                }
            }
        }
        if !changed {
            return depths;
        }
    }
}

fn build_inventory(
    sources: &InventorySources,
    extra: BTreeMap<String, Var>,
    tree: &GroupTree,
    groups: BTreeMap<String, Vec<String>>,
    errors: &mut Vec<SourceDiagnostic>,
    connection_errors: &mut Vec<SourceDiagnostic>,
    warnings: &mut Vec<SourceDiagnostic>,
) -> Inventory {
    let mut groups_by_host: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (group, hosts) in groups.iter().filter(|(name, _)| *name != ALL) {
        for host in hosts {
            groups_by_host.entry(host).or_default().insert(group.clone());
        }
    }
    // Groups in file order, followed by the added role groups.
    let added_role_groups = groups.keys().filter(|name| !tree.groups.contains_key(*name));
    let ordered: serde_json::Map<String, Json> = tree
        .order
        .iter()
        .chain(added_role_groups)
        .filter_map(|name| Some((name.clone(), json!(groups.get(name)?))))
        .collect();
    let mut layers = VariableLayers {
        sources,
        tree,
        encrypted: sources
            .inventory
            .iter()
            .filter(|source| source.secret)
            .map(|source| source.name.as_str())
            .collect(),
        depths: depths(tree),
        shared: Arc::new(BTreeMap::from([(
            "groups".to_owned(),
            Var::Plain(Json::Object(ordered)),
        )])),
        extra: Arc::new(extra),
        converted: HashMap::new(),
    };
    let mut raw: BTreeMap<&str, &RawHost> =
        tree.hosts.iter().map(|host| (host.name.as_str(), host)).collect();
    let mut drafts = Vec::with_capacity(tree.hosts.len());
    for name in groups.get(ALL).into_iter().flatten() {
        let Some(raw) = raw.remove(name.as_str()) else { continue };
        let member_of = groups_by_host.remove(name.as_str()).unwrap_or_default();
        drafts.push(layers.merge_host(raw, member_of, errors, warnings));
    }
    let host_vars: Arc<HostVars> = Arc::new(
        drafts.iter().map(|draft| (draft.name.as_str().into(), draft.vars.clone())).collect(),
    );
    let engine = Engine::new();
    let hosts = drafts
        .into_iter()
        .map(|draft| resolve_host(draft, &host_vars, &engine, connection_errors))
        .collect();
    Inventory {
        hosts,
        children: tree
            .groups
            .iter()
            .map(|(name, group)| (name.clone(), group.children.clone()))
            .collect(),
        own_hosts: tree
            .groups
            .iter()
            .map(|(name, group)| (name.clone(), group.hosts.clone()))
            .collect(),
        named: tree.order.clone(),
        groups,
        host_vars,
        extra: layers.extra,
        distribution: Distribution::default(),
        cluster_name: String::new(),
        token: None,
        file: sources.file.clone(),
        built_in: sources.built_in,
        warnings: Vec::new(),
        outside: sources.outside.clone(),
        origin: None,
    }
}

fn resolve_host(
    draft: UnvalidatedHost,
    host_vars: &Arc<HostVars>,
    engine: &Engine,
    connection_errors: &mut Vec<SourceDiagnostic>,
) -> Host {
    let vars = draft.vars.with_hosts(Arc::clone(host_vars));
    let mut reader = ConnectionVarsReader { engine, vars: &vars, problems: Vec::new() };
    let connection = reader.connection(&draft.name);
    let r#become = reader.r#become();
    for (name, reason) in std::mem::take(&mut reader.problems) {
        let mark = draft.marks.get(name).unwrap_or(&draft.mark);
        connection_errors.push(mark.finding(format!("`{name}`: {reason}")));
    }
    let role = roles(&draft.groups).next();
    Host {
        role,
        name: draft.name,
        mark: draft.mark,
        groups: draft.groups,
        vars,
        marks: draft.marks,
        connection,
        r#become,
    }
}

/// Returns the roles that `groups` assign to a host.
pub(super) fn roles(groups: &BTreeSet<String>) -> impl Iterator<Item = Role> {
    ROLE_GROUPS
        .iter()
        .filter(|(_, names)| names.iter().any(|name| groups.contains(*name)))
        .map(|(role, _)| *role)
}

/// Returns the name of a role's group.
pub(super) fn role_group(role: Role) -> &'static str {
    match role {
        Role::Server => "servers",
        Role::Agent => "agents",
        Role::LoadBalancer => "loadbalancers",
    }
}
