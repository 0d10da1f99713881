//! Writes a new, commented inventory.

use k3sup_rs_core::yaml;
use k3sup_rs_protocol::layout::{Distribution, Role};
use serde_json::Value as Json;

use super::super::resolve::role_group;
use super::catalog;
use super::description::{ALL_ROLES, distribution_name};

const HEADER: &str = "\
# An inventory for k3sup-rs, in Ansible's format. docs/reference/variables.md lists all variables.
# For completion in an editor, run `k3sup-rs schema > inventory.schema.json` and remove one `#` from the next line.
## yaml-language-server: $schema=inventory.schema.json";

/// The contents of a new inventory.
#[derive(Clone, Debug, Default)]
pub struct InventoryOutline {
    /// The distribution to install.
    pub distribution: Distribution,
    /// The names and values of the variables of all hosts.
    pub variables: Vec<(&'static str, String)>,
    /// The hosts.
    pub hosts: Vec<OutlineHost>,
}

/// A host of a new inventory.
#[derive(Clone, Debug)]
pub struct OutlineHost {
    /// The inventory name.
    pub name: String,
    /// The role, which selects the group.
    pub role: Role,
    /// The names and values of the host's own variables.
    pub variables: Vec<(&'static str, String)>,
}

impl InventoryOutline {
    /// Returns the inventory as YAML. Common variables that are not set appear as comments.
    pub fn to_yaml(&self) -> String {
        let mut lines = vec![HEADER.to_owned(), "all:\n  vars:".to_owned()];
        let distribution = ("distribution", distribution_name(self.distribution).to_owned());
        for (name, value) in [distribution].iter().chain(&self.variables) {
            lines.extend(catalog::find(name).map(|variable| format!("    # {}.", variable.help)));
            lines.push(format!("    {name}: {}", scalar(value)));
        }
        let has_kubernetes = self.distribution == Distribution::K3s
            || self.variables.iter().any(|(name, _)| *name == "kubernetes_version");
        let variables = catalog::all().filter(|variable| variable.is_for(self.distribution));
        for variable in variables.filter(|variable| has_kubernetes || !variable.needs_kubernetes) {
            let is_set = self.variables.iter().any(|(name, _)| *name == variable.name);
            if let Some(example) = variable.example.filter(|_| !is_set) {
                lines.push(format!(
                    "\n    # {}.\n    # {}: {example}",
                    variable.help, variable.name
                ));
            }
        }
        lines.push("  children:".to_owned());
        for role in ALL_ROLES {
            let mut hosts = self.hosts.iter().filter(|host| host.role == *role).peekable();
            if hosts.peek().is_some() {
                lines.push(format!(
                    "    # {}\n    {}:\n      hosts:",
                    purpose(*role),
                    role_group(*role)
                ));
            }
            for host in hosts {
                lines.push(format!("        {}:", scalar(&host.name)));
                let variables = host.variables.iter();
                lines.extend(
                    variables.map(|(name, value)| format!("          {name}: {}", scalar(value))),
                );
            }
        }
        lines.join("\n") + "\n"
    }
}

fn purpose(role: Role) -> &'static str {
    match role {
        Role::Server => {
            "The control plane. Three servers tolerate one failure, and five tolerate two."
        }
        Role::Agent => "The workers.",
        Role::LoadBalancer => "Hosts that run HAProxy in front of the servers.",
    }
}

/// Returns `text` as a YAML scalar, in quotes unless it reads back the same without them.
fn scalar(text: &str) -> String {
    let read_back = yaml::parse("", text).map(|document| document.root().to_json());
    let is_plain = read_back.is_ok_and(|value| {
        value == text || value.as_u64().is_some_and(|number| number.to_string() == text)
    });
    if is_plain && !text.contains(':') { text.to_owned() } else { Json::from(text).to_string() }
}
