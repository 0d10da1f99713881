//! Collects the facts that the user supplies, such as those that `render` cannot read from a host.

use std::collections::BTreeMap;

use k3sup_rs_template::{Engine, Var, Vars};
use serde_json::{Map, Value as Json};

use super::super::model::Host;
use super::stages::value_of;

/// The variable that holds the supplied facts, which a run merges into `ansible_facts`.
pub const GIVEN_FACTS: &str = "k3sup_given_facts";

/// The variable that holds all facts, under names without the prefix.
pub(super) const ALL_FACTS: &str = "ansible_facts";

const PREFIX: &str = "ansible_";

/// The facts that settings commonly read, other than mappings.
const SIMPLE_FACTS: [&str; 10] = [
    "all_ipv4_addresses",
    "all_ipv6_addresses",
    "architecture",
    "distribution",
    "distribution_major_version",
    "distribution_version",
    "fqdn",
    "hostname",
    "nodename",
    "os_family",
];

/// Returns whether a fact can have this `name`, without the prefix, and `value`. An interface can
/// have any name, but is a mapping, which no connection variable is.
fn may_be_fact(name: &str, value: &Json) -> bool {
    value.is_object() || SIMPLE_FACTS.contains(&name)
}

/// Returns whether the variable `name` in `vars` supplies facts.
pub(crate) fn is_fact(name: &str, vars: &Vars) -> bool {
    name.strip_prefix(PREFIX).is_some_and(|short| {
        vars.get(name).and_then(value_of).is_some_and(|value| may_be_fact(short, &value))
    })
}

/// Returns the variables that make each fact of `host` available both as `ansible_NAME` and in
/// `ansible_facts`, whichever of them the user has set.
pub(super) fn given_facts(engine: &Engine, host: &Host) -> BTreeMap<String, Var> {
    let mut facts = Map::new();
    for name in host.marks.keys().filter(|name| is_fact(name, &host.vars)) {
        let evaluated = engine.evaluate(&format!("{{{{ {name} }}}}").into(), &host.vars);
        match evaluated.ok().filter(|it| !it.secret).map(|it| it.value) {
            Some(Json::Object(all)) if name == ALL_FACTS => facts.extend(all),
            Some(value) => drop(facts.insert(name.replacen(PREFIX, "", 1), value)),
            None => {}
        }
    }
    let mut layer: BTreeMap<String, Var> = facts
        .iter()
        .filter(|(name, value)| may_be_fact(name, value))
        .map(|(name, value)| (format!("{PREFIX}{name}"), Var::Plain(value.clone())))
        .collect();
    if !facts.is_empty() {
        layer.insert(GIVEN_FACTS.to_owned(), Var::Plain(facts.into()));
    }
    layer
}
