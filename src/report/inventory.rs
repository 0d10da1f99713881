//! Renders an inventory like `ansible-inventory`, with secrets masked.

use k3sup_rs_core::secret::MASK;
use k3sup_rs_inventory::{Connection, Host, Inventory, resolve_connection};
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_template::{Engine, Var};
use k3sup_rs_terminal::table::{render, table};
use serde_json::{Map, Value as Json, json};

/// Returns all groups, and the variables of `hosts`.
pub(crate) fn list(inventory: &Inventory, hosts: &[&Host]) -> Map<String, Json> {
    // As in `ansible-inventory --list`, templates are not rendered.
    let vars: Map<String, Json> = hosts
        .iter()
        .map(|host| (host.name.clone(), Json::Object(masked_vars(host, &|_, value| value.clone()))))
        .collect();
    let mut groups_by_name = groups(inventory);
    groups_by_name.insert("_meta".to_owned(), json!({ "hostvars": vars }));
    groups_by_name
}

/// Returns a table with the role, connection and groups of each host.
pub(crate) fn host_table(hosts: &[&Host]) -> String {
    let mut table = table(["HOST", "ROLE", "CONNECTION", "GROUPS"]);
    for host in hosts {
        let groups: Vec<&str> = host.groups.iter().map(String::as_str).collect();
        table.add_row([
            host.name.clone(),
            role(host).to_owned(),
            connection(host),
            groups.join(","),
        ]);
    }
    render(&mut table)
}

/// Returns a table with the value and origin of each variable of `host`. `marks` holds the file and
/// line at which each variable is defined.
pub(crate) fn variable_table(host: &Host) -> String {
    let mut table = table(["VARIABLE", "VALUE", "FROM"]);
    for (name, value) in rendered_vars(host) {
        let value = match value {
            Json::String(text) => text.escape_debug().to_string(),
            other => other.to_string(),
        };
        let origin =
            host.marks.get(&name).map_or("-".to_owned(), |m| format!("{}:{}", m.file, m.line));
        table.add_row([name, value, origin]);
    }
    render(&mut table)
}

fn role(host: &Host) -> &'static str {
    match host.role {
        Some(Role::Server) => "server",
        Some(Role::Agent) => "agent",
        Some(Role::LoadBalancer) => "loadbalancer",
        None => "-",
    }
}

fn connection(host: &Host) -> String {
    match host.connection() {
        Connection::Container(container) => format!("{} {}", container.program, container.name),
        Connection::Local if resolve_connection(&host.name, &host.vars).is_err() => {
            "invalid".to_owned()
        }
        Connection::Local => "local".to_owned(),
        Connection::Lab { address } => format!("lab {address}"),
        Connection::Ssh(ssh) => {
            let user = ssh.user.as_ref().map_or_default(|user| format!("{user}@"));
            let is_ipv6 = ssh.address.contains(':');
            let address = if is_ipv6 { format!("[{}]", ssh.address) } else { ssh.address.clone() };
            let port = ssh.port.map_or_default(|port| format!(":{port}"));
            format!("ssh {user}{address}{port}")
        }
    }
}

/// Returns each group's direct hosts (`own_hosts`) and child groups, omitting groups that have
/// neither. `named` lists the groups defined in the inventory files.
pub(crate) fn groups(inventory: &Inventory) -> Map<String, Json> {
    let mut groups_by_name = Map::new();
    for name in &inventory.named {
        let mut group = Map::new();
        let hosts =
            inventory.own_hosts.get(name).filter(|hosts| !hosts.is_empty() && name != "all");
        if let Some(hosts) = hosts {
            group.insert("hosts".to_owned(), json!(hosts));
        }
        let children = child_groups(inventory, name);
        if !children.is_empty() {
            group.insert("children".to_owned(), json!(children));
        }
        if !group.is_empty() {
            groups_by_name.insert(name.clone(), Json::Object(group));
        }
    }
    groups_by_name
}

fn child_groups<'a>(inventory: &'a Inventory, group: &str) -> &'a [String] {
    inventory.children.get(group).map_or_default(Vec::as_slice)
}

/// Renders the group tree like `ansible-inventory --graph`.
pub(crate) fn graph(inventory: &Inventory) -> String {
    let mut lines = vec!["@all:".to_owned()];
    for group in child_groups(inventory, "all") {
        push_group_tree(inventory, group, 1, &mut lines);
    }
    lines.join("\n")
}

fn push_group_tree(inventory: &Inventory, group: &str, depth: usize, lines: &mut Vec<String>) {
    let indent = "  |".repeat(depth);
    lines.push(format!("{indent}--@{group}:"));
    for child in child_groups(inventory, group) {
        push_group_tree(inventory, child, depth + 1, lines);
    }
    for host in inventory.own_hosts.get(group).into_iter().flatten() {
        lines.push(format!("{indent}  |--{host}"));
    }
}

/// Returns the host's rendered variables. Those that fail to render are returned as written.
pub(crate) fn rendered_vars(host: &Host) -> Map<String, Json> {
    let engine = Engine::new();
    masked_vars(host, &|name, value| {
        let lookup = json!(format!("{{{{ {name} }}}}"));
        match engine.evaluate(&lookup, &host.vars) {
            Ok(evaluated) if evaluated.secret => Json::from(MASK),
            Ok(evaluated) => evaluated.value,
            Err(_) => value.clone(),
        }
    })
}

/// Returns the host's variables with secrets masked. `template` supplies the value to show for a
/// templated variable.
fn masked_vars(host: &Host, template: &dyn Fn(&str, &Json) -> Json) -> Map<String, Json> {
    let show = |name: &str, var: &Var| match var {
        Var::Secret(_) | Var::Sensitive { .. } => Json::from(MASK),
        Var::Unknown => Json::Null,
        Var::Plain(value) => value.clone(),
        Var::Template(value) => template(name, value),
    };
    host.vars
        .iter()
        .filter(|(name, _)| *name != "groups")
        .map(|(name, var)| (name.to_owned(), show(name, var)))
        .collect()
}

#[cfg(test)]
mod tests {
    use k3sup_rs_inventory::ExtraVars;

    use super::*;

    fn inventory_of(text: &str) -> Inventory {
        let file = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
        std::fs::write(&file, text).unwrap();
        Inventory::load(file.path(), ExtraVars::new()).unwrap()
    }

    #[test]
    fn the_graph_reads_like_ansibles() {
        let inventory = inventory_of(
            "all: {children: {cluster: {children: {servers: {hosts: {s1: }}}, hosts: {x: }}}}",
        );
        assert_eq!(
            graph(&inventory),
            "@all:\n  |--@ungrouped:\n  |--@cluster:\n  |  |--@servers:\n  |  |  |--s1\n  |  |--x"
        );
    }

    #[test]
    fn secrets_are_masked_also_where_they_are_used() {
        let inventory = inventory_of(
            "servers:\n  hosts: {s1: }\n  vars: {token: hunter2, url: 'x-{{ token }}', \
             bad: '{{ nowhere }}', \
             config: {agent-token: hunter2}, n: '{{ 1 + 1 }}'}\n",
        );
        let vars = rendered_vars(inventory.host("s1").unwrap());
        let shown = |name: &str| vars.get(name).cloned();
        assert_eq!(shown("token"), Some(json!(MASK)));
        assert_eq!(shown("url"), Some(json!(MASK)));
        assert_eq!(shown("bad"), Some(json!("{{ nowhere }}")));
        assert_eq!(shown("n"), Some(json!(2)));
        assert!(!format!("{vars:?}").contains("hunter2"));
    }
}
