//! The forms of `-i` other than files and programs: a host list (`ops@web1,web2`), standard input
//! (`-`), and the outputs of Terraform or OpenTofu. Each is converted to inventory text.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use k3sup_rs_core::error::Failure;
use k3sup_rs_core::limits::YAML_BYTES_MAX;
use k3sup_rs_core::secret::is_secret_name;
use k3sup_rs_core::vault::Vault;
use k3sup_rs_core::yaml::{SourceDiagnostic, report};
use k3sup_rs_inventory::config::Config;
use k3sup_rs_inventory::{Inventory, InventoryRequest, ValidationLevel};
use k3sup_rs_runner::control::ControlMachine;
use k3sup_rs_template::LookupContext;
use serde_json::{Map, Value as Json, json};

use crate::failures::bad_input;

/// The inventory that is used when none is named.
pub const DEFAULT_INVENTORY: &str = "inventory.yaml";

/// The source name that selects standard input.
const STDIN: &str = "-";

/// The suffixes that an output name may have after its group name, as in `server_ips`.
const SUFFIXES: [&str; 6] = ["_ips", "_ip", "_ip_addresses", "_addresses", "_hosts", "_nodes"];

/// The names of outputs that contain a complete inventory.
const INVENTORIES: [&str; 2] = ["inventory", "ansible_inventory"];

/// The keys that may hold the address in an output's host object. The first one present is used.
const ADDRESSES: [&str; 6] =
    ["ansible_host", "public_ip", "ipv4_address", "ip", "address", "private_ip"];

/// Reads inventories, including the variable files next to a playbook if there is one.
pub fn read(
    sources: &[String],
    extra_vars: &[String],
    vault: Vault,
    playbook_dir: Option<&Path>,
    level: ValidationLevel,
) -> Result<Inventory, Failure> {
    read_with(&Arc::default(), sources, extra_vars, vault, playbook_dir, level)
}

/// Like [`read`], with the settings of `config` for inventory directories.
pub(crate) fn read_with(
    config: &Arc<Config>,
    sources: &[String],
    extra_vars: &[String],
    vault: Vault,
    playbook_dir: Option<&Path>,
    level: ValidationLevel,
) -> Result<Inventory, Failure> {
    if let Some(source) = sources.iter().find(|source| is_missing(source)) {
        return Err(missing(source));
    }
    let machine = ControlMachine::new(vault, playbook_dir.unwrap_or(Path::new(".")));
    let lookup_context: Option<Arc<dyn LookupContext>> = Some(Arc::new(machine));
    let playbook_dir = playbook_dir.map(Path::to_owned);
    let texts = generated_inventories(sources, level)?;
    let request = InventoryRequest {
        sources: sources.to_vec(),
        texts,
        extra: BTreeMap::new(),
        playbook_dir,
        need: level,
        outside: lookup_context,
        config: Arc::clone(config),
    };
    Inventory::read_with_arguments(request, extra_vars).map_err(|diagnostics| failure(&diagnostics))
}

fn missing(source: &str) -> Failure {
    let failure = match source {
        DEFAULT_INVENTORY => bad_input(format!("there is no {source} in this directory")),
        _ => bad_input(format!("the inventory {source} does not exist")),
    };
    failure
        .hint("create one with `k3sup-rs init`, or name yours with -i FILE")
        .hint("`-i inventories/lab.yaml` is a built-in lab, which needs no file")
}

/// Combines all diagnostics into one failure, with one line for each.
pub fn failure(diagnostics: &[SourceDiagnostic]) -> Failure {
    let text = report(diagnostics);
    let message = match diagnostics {
        [_] => text,
        _ => format!("{} findings\n{text}", text.lines().count()),
    };
    bad_input(message)
}

/// Parses `HOST[:PORT]`. An IPv6 address with a port must be in brackets.
pub fn address_and_port(endpoint: &str) -> Option<(&str, Option<u16>)> {
    if endpoint.parse::<std::net::Ipv6Addr>().is_ok() {
        return Some((endpoint, None));
    }
    if let Some((address, rest)) = endpoint.strip_prefix('[').and_then(|rest| rest.split_once(']'))
    {
        return match rest.strip_prefix(':') {
            Some(port) => Some((address, Some(port.parse().ok()?))),
            None => rest.is_empty().then_some((address, None)),
        };
    }
    match endpoint.split_once(':') {
        Some((address, port)) => Some((address, Some(port.parse().ok()?))),
        None => (!endpoint.is_empty()).then_some((endpoint, None)),
    }
}

/// Returns the inventory text of each source that is not a plain inventory file, keyed by source.
fn generated_inventories(
    sources: &[String],
    level: ValidationLevel,
) -> Result<BTreeMap<String, String>, Failure> {
    let mut texts = BTreeMap::new();
    for source in sources {
        let text = if source == STDIN {
            Some(from_program(stdin()?)?)
        } else if is_host_list(source)
            && (level == ValidationLevel::Cluster || source.contains('@'))
        {
            Some(hosts(source, level)?)
        } else {
            read_terraform_outputs(Path::new(source))?
        };
        texts.extend(text.map(|text| (source.clone(), text)));
    }
    Ok(texts)
}

/// Returns whether `source` is a host list, such as `web1,web2` or `ops@web1`.
fn is_host_list(source: &str) -> bool {
    source.contains([',', '@']) && !source.contains('/') && !Path::new(source).exists()
}

/// Returns whether `source` names a file that does not exist.
pub(crate) fn is_missing(source: &str) -> bool {
    source != STDIN
        && !source.contains(',')
        && !is_host_list(source)
        && !Inventory::is_built_in(source)
        && matches!(Path::new(source).try_exists(), Ok(false))
}

/// Converts a host list to an inventory. If a cluster is required, the hosts are its servers.
fn hosts(source: &str, level: ValidationLevel) -> Result<String, Failure> {
    let mut hosts = Map::new();
    for endpoint in source.split(',').map(str::trim).filter(|endpoint| !endpoint.is_empty()) {
        let (user, endpoint) = match endpoint.rsplit_once('@') {
            Some((user, endpoint)) => (Some(user), endpoint),
            None => (None, endpoint),
        };
        // Ranges and patterns are left to the inventory parser.
        let (name, vars) = match address_and_port(endpoint) {
            Some((address, port)) if !endpoint.contains('[') || address.contains(':') => {
                // An IPv6 address is not a valid inventory host name.
                let host = address.contains(':').then_some(address);
                let vars = [
                    ("ansible_host", host.map(Json::from)),
                    ("ansible_port", port.map(Json::from)),
                    ("ansible_user", user.map(Json::from)),
                ];
                (address.replace(':', "-"), vars)
            }
            _ => {
                let user = ("ansible_user", user.map(Json::from));
                (endpoint.to_owned(), [user, ("ansible_host", None), ("ansible_port", None)])
            }
        };
        let vars = vars.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        hosts.insert(name, Json::Object(vars.collect()));
    }
    if hosts.is_empty() {
        return Err(bad_input(format!("-i {source}: the host list is empty")));
    }
    let group = if level == ValidationLevel::Cluster { "servers" } else { "ungrouped" };
    Ok(json!({ (group): { "hosts": hosts } }).to_string())
}

/// Returns the contents of standard input, cached because it can be read only once.
fn stdin() -> Result<&'static str, Failure> {
    static TEXT: OnceLock<std::io::Result<String>> = OnceLock::new();
    let read = || {
        let mut text = String::new();
        // Read one byte more than the limit, so that the inventory parser reports the excess.
        let limit = YAML_BYTES_MAX as u64 + 1;
        let read = std::io::stdin().lock().take(limit).read_to_string(&mut text);
        read.map(|_| text)
    };
    match TEXT.get_or_init(read) {
        Ok(text) if text.trim().is_empty() => Err(bad_input("-i -: standard input is empty")),
        Ok(text) => Ok(text),
        Err(reason) => Err(bad_input(format!("-i -: {reason}"))),
    }
}

/// Converts program output to inventory text. Accepts the `--list` output of an inventory script,
/// Terraform outputs, or an inventory.
fn from_program(text: &str) -> Result<String, Failure> {
    match parse_json_object(text) {
        Some(outputs) if are_outputs(&outputs) => convert_terraform_outputs(&outputs),
        Some(list) if list.contains_key("_meta") => Ok(convert_script_list(list)),
        _ => Ok(text.to_owned()),
    }
}

/// Returns the inventory in a file of Terraform outputs, or `None` for any other file.
fn read_terraform_outputs(path: &Path) -> Result<Option<String>, Failure> {
    if path.extension().is_none_or(|extension| extension != "json") || !path.is_file() {
        return Ok(None);
    }
    // The inventory parser reports any problem with the file.
    let Ok(text) = std::fs::read_to_string(path) else { return Ok(None) };
    parse_json_object(&text)
        .filter(are_outputs)
        .map(|outputs| convert_terraform_outputs(&outputs))
        .transpose()
}

fn parse_json_object(text: &str) -> Option<Map<String, Json>> {
    match text.trim_start().starts_with('{').then(|| serde_json::from_str(text)) {
        Some(Ok(Json::Object(map))) => Some(map),
        _ => None,
    }
}

/// Returns whether `map` has the shape of `terraform output -json`, where each output has `value`
/// and `sensitive`.
fn are_outputs(map: &Map<String, Json>) -> bool {
    let is_output = |value: &Json| value.get("value").is_some() && value.get("sensitive").is_some();
    !map.is_empty() && map.values().all(is_output)
}

/// Converts the output of `PROGRAM --list` to the file format, with the hosts and their variables
/// under each group.
fn convert_script_list(mut list: Map<String, Json>) -> String {
    let meta = list.remove("_meta").unwrap_or_default();
    let vars = |host: &str| {
        meta.get("hostvars").and_then(|vars| vars.get(host)).cloned().unwrap_or_default()
    };
    let names_to_map = |names: &Json, value: &dyn Fn(&str) -> Json| match names {
        Json::Array(names) => {
            let names = names.iter().filter_map(Json::as_str);
            names.map(|name| (name.to_owned(), value(name))).collect()
        }
        other => other.clone(),
    };
    for group in list.values_mut() {
        if group.is_array() {
            *group = json!({ "hosts": group });
        }
        let Some(parts) = group.as_object_mut() else { continue };
        if let Some(hosts) = parts.get_mut("hosts") {
            *hosts = names_to_map(hosts, &vars);
        }
        if let Some(children) = parts.get_mut("children") {
            *children = names_to_map(children, &|_| Json::Null);
        }
    }
    Json::Object(list).to_string()
}

/// Converts Terraform outputs to an inventory. Lists and maps of hosts become groups, and
/// everything else becomes a variable of all hosts.
fn convert_terraform_outputs(outputs: &Map<String, Json>) -> Result<String, Failure> {
    let value = |output: &Json| output.get("value").cloned().unwrap_or_default();
    let inventory_output = INVENTORIES.iter().find_map(|name| outputs.get(*name));
    if let Some(inventory_output) = inventory_output {
        return match value(inventory_output) {
            Json::String(text) => Ok(text),
            other => from_program(&other.to_string()),
        };
    }
    let (mut groups, mut vars) = (Map::new(), Map::new());
    for (name, output) in outputs {
        let value = value(output);
        match hosts_of(name, &value) {
            Some(hosts) => {
                let group = SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix));
                groups.insert(group.unwrap_or(name).to_owned(), json!({ "hosts": hosts }));
            }
            // Skip a sensitive value whose name does not mark it as secret, because it would not be
            // redacted.
            None if output.get("sensitive") == Some(&true.into()) && !is_secret_name(name) => {}
            None => _ = vars.insert(name.clone(), value),
        }
    }
    if groups.is_empty() {
        let names: Vec<&str> = outputs.keys().map(String::as_str).collect();
        return Err(bad_input(format!(
            "no Terraform output is a list or a map of hosts: {}",
            names.join(", ")
        ))
        .hint("name outputs after their groups: `servers`, `agents`, `loadbalancers`"));
    }
    groups.insert("all".to_owned(), json!({ "vars": vars }));
    Ok(Json::Object(groups).to_string())
}

/// Returns the hosts in an output: `["10.0.0.1"]`, `{"web1": "10.0.0.1"}`, or an object for each
/// host.
fn hosts_of(output: &str, value: &Json) -> Option<Map<String, Json>> {
    let singular = SUFFIXES.iter().find_map(|suffix| output.strip_suffix(suffix)).unwrap_or(output);
    let singular = singular.trim_suffix('s').replace('_', "-");
    let hosts: Map<String, Json> = match value {
        Json::Array(items) => {
            let host = |(index, item): (usize, &Json)| {
                let name = item.get("name").or_else(|| item.get("hostname")).and_then(Json::as_str);
                let name = name.map_or_else(|| format!("{singular}{}", index + 1), str::to_owned);
                Some((name, host_vars(item)?))
            };
            items.iter().enumerate().map(host).collect::<Option<_>>()?
        }
        Json::Object(map) => {
            let host = |(name, item): (&String, &Json)| Some((name.clone(), host_vars(item)?));
            map.iter().map(host).collect::<Option<_>>()?
        }
        _ => return None,
    };
    (!hosts.is_empty()).then_some(hosts)
}

/// Returns the variables of a host, if `item` contains its address.
fn host_vars(item: &Json) -> Option<Json> {
    match item {
        Json::String(address) if is_address(address) => Some(json!({ "ansible_host": address })),
        Json::Object(attributes) => {
            let address = ADDRESSES.iter().find_map(|key| attributes.get(*key)?.as_str())?;
            let mut vars: Map<String, Json> = attributes
                .iter()
                .filter(|(key, _)| key.starts_with("ansible_"))
                .map(clone_entry)
                .collect();
            vars.insert("ansible_host".to_owned(), address.into());
            Some(Json::Object(vars))
        }
        _ => None,
    }
}

fn clone_entry((key, value): (&String, &Json)) -> (String, Json) {
    (key.clone(), value.clone())
}

/// Returns whether `text` is an IP address or a host name with a dot.
fn is_address(text: &str) -> bool {
    let is_name = |text: &str| {
        text.contains('.')
            && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-.".contains(letter))
    };
    text.parse::<std::net::IpAddr>().is_ok() || is_name(text)
}

#[cfg(test)]
mod tests {
    use k3sup_rs_inventory::{Connection, ExtraVars};

    use super::*;

    fn read(source: &str, text: String) -> Inventory {
        let generated_inventories = BTreeMap::from([(source.to_owned(), text)]);
        let sources = vec![source.to_owned()];
        Inventory::read(InventoryRequest {
            sources,
            texts: generated_inventories,
            extra: ExtraVars::new(),
            ..InventoryRequest::default()
        })
        .unwrap()
    }

    fn ssh_target(inventory: &Inventory, host: &str) -> (Option<String>, String, Option<u16>) {
        match inventory.host(host).unwrap().connection() {
            Connection::Ssh(ssh) => (ssh.user.clone(), ssh.address.clone(), ssh.port),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn hosts_of_the_command_line_are_servers_of_a_cluster() {
        let source = "ops@10.0.0.1,web2:2222,root@fd00::1";
        let inventory = read(source, hosts(source, ValidationLevel::Cluster).unwrap());
        assert_eq!(inventory.servers().count(), 3);
        let ops = (Some("ops".to_owned()), "10.0.0.1".to_owned(), None);
        assert_eq!(ssh_target(&inventory, "10.0.0.1"), ops);
        assert_eq!(ssh_target(&inventory, "web2"), (None, "web2".to_owned(), Some(2222)));
        let root = (Some("root".to_owned()), "fd00::1".to_owned(), None);
        assert_eq!(ssh_target(&inventory, "fd00--1"), root);
    }

    #[test]
    fn outputs_of_terraform_are_groups_and_variables() {
        let outputs = json!({
            "server_ips": { "sensitive": false, "type": ["tuple", ["string"]], "value": ["10.0.0.1", "10.0.0.2"] },
            "agents": { "sensitive": false, "value": { "worker-a": { "public_ip": "203.0.113.7", "size": "small" } } },
            "cluster_name": { "sensitive": false, "value": "prod" },
            "db_url": { "sensitive": true, "value": "mysql://hidden" },
        });
        let inventory = read("-", from_program(&outputs.to_string()).unwrap());
        let names: Vec<&str> = inventory.servers().map(|host| host.name.as_str()).collect();
        assert_eq!((names, inventory.cluster_name.as_str()), (vec!["server1", "server2"], "prod"));
        assert_eq!(ssh_target(&inventory, "worker-a").1, "203.0.113.7");
        assert!(inventory.host("server1").unwrap().vars.get("db_url").is_none());
        let nothing = json!({ "vpc": { "sensitive": false, "value": "vpc-1" } }).to_string();
        assert!(from_program(&nothing).unwrap_err().message.contains("vpc"));
    }

    #[test]
    fn the_list_of_a_program_is_an_inventory() {
        let list = json!({
            "_meta": { "hostvars": { "a": { "ansible_host": "10.0.0.9" } } },
            "servers": ["a"],
            "site": { "children": ["servers"], "vars": { "cluster_name": "x" } },
        });
        let inventory = read("-", from_program(&list.to_string()).unwrap());
        assert_eq!(
            (ssh_target(&inventory, "a").1.as_str(), inventory.cluster_name.as_str()),
            ("10.0.0.9", "x")
        );
    }
}
