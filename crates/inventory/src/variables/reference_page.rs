//! Generates the reference page of the cluster variables, and keeps it current.

use k3sup_rs_protocol::layout::Distribution;

use super::super::k3s_ansible::ALIASES;
use super::super::resolve::role_group;
use super::catalog::SECTIONS;
use super::description::{ALL_ROLES, Form, NODES, Strictness, Variable, alternatives};
use super::foreign::UNSUPPORTED;

const INTRODUCTION: &str = "\
# Cluster variables

<!-- Generated from crates/inventory/src/variables/catalog.rs. -->

These are all the inventory variables that describe a cluster. [The inventory reference](inventory.md#validation)
explains how they are checked, and the other ways in which a value may be written. An empty value is the same as none.

Variables marked with † have names that playbooks often use for other purposes, so a value of another form causes only a
warning.
";

/// Returns `docs/reference/variables.md`.
fn reference_page() -> String {
    let mut lines = vec![INTRODUCTION.to_owned()];
    for (title, variables) in SECTIONS {
        lines.push(format!("## {title}\n"));
        lines.push(
            "| Variable | Meaning | Value | Default | Applies to |\n|---|---|---|---|---|"
                .to_owned(),
        );
        for variable in *variables {
            add_rows(&mut lines, "", variable);
        }
        lines.push(String::new());
    }
    lines.push("## Other variables of k3s-ansible\n".to_owned());
    lines.push(
        "In an inventory with the group `k3s_cluster`, these names are aliases:\n".to_owned(),
    );
    lines.push("| Variable | Alias of |\n|---|---|".to_owned());
    lines.extend(ALIASES.iter().map(|(native, alias)| format!("| `{alias}` | `{native}` |")));
    lines.push("\nThese have no effect of their own. One warning lists those that your cluster would miss:\n".to_owned());
    lines.push("| Variables | What to do instead |\n|---|---|".to_owned());
    lines.extend(
        UNSUPPORTED
            .iter()
            .map(|entry| format!("| `{}` | {} |", entry.names.join("`, `"), entry.advice)),
    );
    lines.join("\n") + "\n"
}

/// Adds the row of `variable`, followed by those of its keys.
fn add_rows(lines: &mut Vec<String>, prefix: &str, variable: &Variable) {
    let name = format!("{prefix}{}", variable.name);
    lines.push(format!(
        "| `{name}`{} | {} | {} | {} | {} |",
        if variable.strictness == Strictness::Warning { " †" } else { "" },
        variable.help,
        describe(variable.form),
        variable.default.map_or_else(|| "None".to_owned(), |default| default.to_string()),
        scope(variable),
    ));
    let form = if let Form::List(item) = variable.form { *item } else { variable.form };
    if let Form::Record(keys) | Form::OptionalRecord(keys) | Form::Entry(keys) = form {
        for key in keys {
            let distribution = key.distribution.or(variable.distribution);
            add_rows(
                lines,
                &format!("{name}."),
                &Variable {
                    roles: variable.roles,
                    distribution,
                    needs_kubernetes: variable.needs_kubernetes,
                    ..*key
                },
            );
        }
    }
}

fn scope(variable: &Variable) -> String {
    let hosts = match variable.roles {
        ALL_ROLES => "all hosts".to_owned(),
        NODES => "nodes".to_owned(),
        roles => alternatives(roles.iter().map(|role| role_group(*role))),
    };
    match variable.distribution {
        Some(Distribution::Embedded) if variable.needs_kubernetes => {
            format!("{hosts}, built-in with Kubernetes")
        }
        None if variable.needs_kubernetes => format!("{hosts}, Kubernetes"),
        Some(Distribution::K3s) => format!("{hosts}, K3s"),
        Some(Distribution::Embedded) => format!("{hosts}, built-in"),
        None => hosts,
    }
}

fn describe(form: Form) -> String {
    match form {
        Form::Boolean => "boolean".to_owned(),
        Form::Integer(min, u32::MAX) => format!("{min} or more"),
        Form::Integer(min, max) => format!("{min} to {max}"),
        Form::Seconds => "seconds".to_owned(),
        Form::Text(syntax) | Form::Joined(syntax) => syntax.noun().to_owned(),
        Form::Choice(choices) => alternatives(choices.iter().copied()),
        Form::Scalars => "scalar or list".to_owned(),
        Form::List(item) => format!("list, each {}", describe(*item)),
        Form::Pairs(item) => format!("mapping or list, each {}", describe(*item)),
        Form::Mapping(_) | Form::Record(_) | Form::KubeletConfig => "mapping".to_owned(),
        Form::OptionalRecord(_) => "boolean or mapping".to_owned(),
        Form::PerArchitecture(form) => format!("{}; or a mapping by architecture", describe(*form)),
        Form::Entry(_) => "text or mapping".to_owned(),
        Form::Registries | Form::Settings | Form::Document => "mapping or YAML text".to_owned(),
        Form::Arguments => "text or list".to_owned(),
    }
}

#[test]
fn the_reference_page_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/variables.md");
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        std::fs::write(path, reference_page()).unwrap();
    }
    let page = std::fs::read_to_string(path).unwrap();
    assert!(page == reference_page(), "run this test with UPDATE_REFERENCE=1");
}
