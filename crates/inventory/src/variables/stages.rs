//! The two stages in which cluster variables are normalized: without and with the hosts' facts.
//!
//! The first stage leaves what the second needs among the host's variables, because nothing else
//! of an inventory reaches the runner.

use std::collections::BTreeMap;
use std::sync::Arc;

use k3sup_rs_core::yaml::{SourceDiagnostic, SourcePosition};
use k3sup_rs_template::{Engine, Var, Vars};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::super::model::{Host, Inventory};
use super::catalog;
use super::definitions::Definitions;
use super::description::{NodeKind, Strictness};
use super::facts::{ALL_FACTS, given_facts};
use super::host::{Assignment, HostChecker, SETTINGS};
use super::input::contains_template;
use super::node_settings::CONFIG;
use super::profiles::{PROFILE_FILES, PROFILES};
use super::references::{references, template_of};

/// The variable that holds a host's [`Pending`].
const PENDING: &str = "k3sup_pending";

/// The prefix under which a replaced variable keeps its value as written.
const WRITTEN_PREFIX: &str = "k3sup_written_";

type Layer = BTreeMap<String, Var>;

/// The cluster variables of a host on which some are templates.
#[derive(Serialize, Deserialize)]
struct Pending {
    node: NodeKind,
    variables: BTreeMap<String, PendingVariable>,
    /// The messages of the warnings that the first stage has given.
    reported: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct PendingVariable {
    name: String,
    value: Json,
    is_secret: bool,
    is_templated: bool,
    position: (String, usize, usize),
}

/// The result of [`complete`].
#[derive(Debug, Default)]
pub struct Completion {
    /// The normal forms, which override the host's variables.
    pub vars: BTreeMap<String, Var>,
    /// The warnings that could not be given without the host's facts.
    pub warnings: Vec<SourceDiagnostic>,
}

/// Validates the cluster variables of all hosts, and replaces them with their normal forms.
pub(crate) fn normalize_inventory(
    inventory: &mut Inventory,
    definitions: &Definitions<'_>,
    errors: &mut Vec<SourceDiagnostic>,
    warnings: &mut Vec<SourceDiagnostic>,
) {
    let engine = Engine::new();
    let mut host_vars = inventory.host_vars.as_ref().clone();
    let mut extra = inventory.extra.as_ref().clone();
    // The runner merges these facts with those of each host, which they would otherwise hide.
    extra.remove(ALL_FACTS);
    let has_kubernetes = super::description::has_kubernetes(inventory);
    for host in &mut inventory.hosts {
        let Some(role) = host.role else { continue };
        let node = NodeKind { distribution: inventory.distribution, role, has_kubernetes };
        let mut assignments = assignments(host, node, definitions);
        let checker = HostChecker { engine: &engine, vars: &host.vars, node, has_facts: false };
        let mut check = checker.check(&mut assignments);
        errors.append(&mut check.errors);
        let reported = check.warnings.iter().map(|warning| warning.message.clone()).collect();
        warnings.append(&mut check.warnings);
        let mut layer = check.changed;
        // A template that reads a replaced variable must not see the normal form.
        let templated = || assignments.iter().filter(|assignment| assignment.is_templated);
        let reads_replaced = |assignment: &&Assignment<'_>| {
            references(&assignment.value, &host.vars).iter().any(|name| layer.contains_key(name))
        };
        let dependents = templated().filter(reads_replaced);
        let dependents: Layer =
            dependents.filter_map(|set| check.unchanged.remove_entry(set.variable.name)).collect();
        layer.extend(dependents);
        // The runner applies extra variables again, which would hide the normal forms.
        for name in layer.keys().map(String::as_str).chain(templated().map(|set| set.variable.name))
        {
            extra.remove(name);
        }
        // The second stage merges these settings into `config`, even if that is no template itself.
        let joins_config = |name| SETTINGS.contains(&name) || PROFILES.contains(&name);
        if templated().any(|set| joins_config(set.variable.name)) {
            extra.remove(CONFIG);
        }
        let as_written =
            |name: &String| Some((format!("{WRITTEN_PREFIX}{name}"), host.vars.get(name)?.clone()));
        let written: Layer = layer.keys().filter_map(as_written).collect();
        layer.extend(written);
        layer.extend(given_facts(&engine, host));
        // The paths of a profile depend on the host's facts too.
        if templated().next().is_some() || layer.contains_key(PROFILE_FILES) {
            layer.insert(PENDING.to_owned(), pending(node, assignments, reported));
        }
        let layer = Arc::new(layer);
        if let Some(vars) = host_vars.get_mut(host.name.as_str()) {
            vars.push(Arc::clone(&layer));
        }
        host.vars.push(layer);
    }
    inventory.extra = Arc::new(extra);
    inventory.host_vars = Arc::new(host_vars);
    for host in &mut inventory.hosts {
        host.vars = std::mem::take(&mut host.vars).with_hosts(Arc::clone(&inventory.host_vars));
    }
}

/// Evaluates and normalizes the cluster variables that are templates. `vars` are all variables of
/// one host of a cluster's inventory, including its facts.
///
/// # Errors
/// Fails if a value is invalid, or needs a variable or fact that is not defined.
pub fn complete(engine: &Engine, vars: &Vars) -> Result<Completion, Vec<SourceDiagnostic>> {
    let pending = vars.get(PENDING).and_then(value_of);
    let Some(Pending { node, variables, reported }) =
        pending.and_then(|json| serde_json::from_value(json).ok())
    else {
        return Ok(Completion::default());
    };
    let as_written =
        |name: &String| Some((name.clone(), vars.get(&format!("{WRITTEN_PREFIX}{name}"))?.clone()));
    let vars = vars.clone().with(variables.keys().filter_map(as_written).collect::<Layer>());
    let assignment = |(name, pending): (String, PendingVariable)| {
        let (file, line, column) = pending.position;
        Some(Assignment {
            variable: catalog::find(&name)?,
            name: pending.name,
            value: pending.value,
            is_secret: pending.is_secret,
            is_templated: pending.is_templated,
            mark: SourcePosition::new(file, line, column),
            source: None,
        })
    };
    let mut assignments: Vec<_> = variables.into_iter().filter_map(assignment).collect();
    let checker = HostChecker { engine, vars: &vars, node, has_facts: true };
    let mut check = checker.check(&mut assignments);
    if !check.errors.is_empty() {
        return Err(check.errors);
    }
    let templated = assignments.iter().filter(|assignment| assignment.is_templated);
    check
        .changed
        .extend(templated.filter_map(|set| check.unchanged.remove_entry(set.variable.name)));
    check.warnings.retain(|warning| !reported.contains(&warning.message));
    Ok(Completion { vars: check.changed, warnings: check.warnings })
}

/// Returns whether each item of the templated list `name` has a secret, if the items are written one
/// by one. The list's normal form is secret as a whole.
pub fn secret_items(engine: &Engine, vars: &Vars, name: &str) -> Option<Vec<bool>> {
    let mut pending: Pending =
        serde_json::from_value(vars.get(PENDING).and_then(value_of)?).ok()?;
    let written = pending.variables.remove(name).filter(|it| it.is_templated && !it.is_secret)?;
    let is_secret = |item: &Json| !engine.evaluate(item, vars).is_ok_and(|it| !it.secret);
    Some(written.value.as_array()?.iter().map(is_secret).collect())
}

/// Returns the cluster variables that are set for `host` and have an effect on it.
fn assignments<'a>(
    host: &Host,
    node: NodeKind,
    definitions: &'a Definitions<'_>,
) -> Vec<Assignment<'a>> {
    let variables = catalog::all().filter(|variable| {
        variable.applies_to(node) && variable.strictness != Strictness::Identity
    });
    let assignments = variables.filter_map(|variable| {
        let definition = definitions.find(host, variable.name)?;
        let var = host.vars.get(variable.name)?;
        Some(Assignment {
            variable,
            name: definition.name.to_owned(),
            value: value_of(var)?,
            is_secret: var.is_secret(),
            is_templated: template_of(var).is_some_and(contains_template),
            mark: definition.mark,
            source: definition.source,
        })
    });
    assignments.collect()
}

pub(super) fn value_of(var: &Var) -> Option<Json> {
    match var {
        Var::Template(value) | Var::Plain(value) | Var::Sensitive { value, .. } => {
            Some(value.clone())
        }
        Var::Secret(secret) => Some(secret.expose().into()),
        Var::Unknown => None,
    }
}

fn pending(node: NodeKind, assignments: Vec<Assignment<'_>>, reported: Vec<String>) -> Var {
    let has_secret = assignments.iter().any(|assignment| assignment.is_secret);
    let variable = |assignment: Assignment<'_>| {
        let Assignment { variable, name, value, is_secret, is_templated, mark, .. } = assignment;
        let position = (mark.file.to_string(), mark.line, mark.column);
        (
            variable.name.to_owned(),
            PendingVariable { name, value, is_secret, is_templated, position },
        )
    };
    let pending =
        Pending { node, reported, variables: assignments.into_iter().map(variable).collect() };
    Var::data(serde_json::to_value(pending).unwrap_or_default(), has_secret)
}
