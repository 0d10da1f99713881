//! Finds values in K3s's configuration files on which K3s would exit when it starts.
//!
//! K3s turns each entry into `--key=value` (k3s `pkg/configfilearg/parser.go`).

use std::net::IpAddr;

use k3sup_rs_cluster::k3s::flags::{self, K3sFlagType};
use k3sup_rs_core::duration;
use k3sup_rs_core::yaml::{self, Entry, Node, SourceDiagnostic, Value};

/// Checks `config.yaml` and its drop-ins, given as path and content.
pub(crate) fn check(files: &[(&str, &str)]) -> Result<(), String> {
    let (mut diagnostics, mut settings) = (Vec::new(), Vec::new());
    for (path, text) in files {
        let root = yaml::parse(path, text).map_err(|errors| yaml::report(&errors))?.into_root();
        match root.expect_map("the configuration") {
            Ok(entries) => settings.extend_from_slice(entries),
            Err(diagnostic) => diagnostics.push(diagnostic),
        }
    }
    diagnostics.extend(settings.iter().filter_map(problem));
    if diagnostics.is_empty() {
        diagnostics.extend(missing_ip_version(&settings));
    }
    if diagnostics.is_empty() { Ok(()) } else { Err(yaml::report(&diagnostics)) }
}

fn problem(entry: &Entry) -> Option<SourceDiagnostic> {
    let key = entry.key.trim_end_matches('+');
    let (expected, is_valid): (&str, fn(&str) -> bool) = match flags::find(key)?.value_type {
        K3sFlagType::Switch => ("true or false", is_boolean),
        K3sFlagType::Integer | K3sFlagType::Port => {
            ("a whole number", |text| text.parse::<i64>().is_ok())
        }
        K3sFlagType::Duration => ("a duration with a unit, such as 5m", duration::is_valid_in_go),
        K3sFlagType::Addresses => ("IP addresses", |text| text.split(',').all(is_address)),
        K3sFlagType::Networks => {
            ("networks such as 10.42.0.0/16", |text| text.split(',').all(is_network))
        }
        _ => return None,
    };
    let values = match &entry.value.value {
        Value::Seq(items) => items.as_slice(),
        _ => std::slice::from_ref(&entry.value),
    };
    let invalid =
        values.iter().find(|value| !flag_text(value).is_some_and(|text| is_valid(&text)))?;
    Some(invalid.finding(format!("`{key}` must be {expected}")))
}

/// A node needs an address of each IP version that the pods have (k3s `pkg/agent/run.go`).
fn missing_ip_version(settings: &[Entry]) -> Option<SourceDiagnostic> {
    let last = |key: &str| settings.iter().rfind(|entry| entry.key.trim_end_matches('+') == key);
    let (networks, addresses) = (last("cluster-cidr")?, last("node-ip")?);
    // A key with `+` adds to a value that may be in a file of the host.
    if addresses.key.ends_with('+') {
        return None;
    }
    let has = |entry: &Entry, mark: char| entry.value.to_json().to_string().contains(mark);
    let mut versions = [("IPv4", '.'), ("IPv6", ':')].into_iter();
    let (version, _) = versions.find(|(_, mark)| has(networks, *mark) && !has(addresses, *mark))?;
    let message =
        format!("`cluster-cidr` has an {version} network, but the node has no {version} address");
    Some(
        addresses
            .value
            .finding(message)
            .hint("list an address of each version in `node_ip`, for every node"),
    )
}

/// Returns a scalar as K3s puts it on its command line.
fn flag_text(node: &Node) -> Option<String> {
    match &node.value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(value) => Some(value.to_string()),
        Value::Int(value) => Some(value.to_string()),
        Value::Float(value) => Some(value.to_string()),
        _ => None,
    }
}

/// Returns whether Go's `strconv.ParseBool` accepts `text`.
fn is_boolean(text: &str) -> bool {
    ["1", "t", "T", "true", "True", "TRUE", "0", "f", "F", "false", "False", "FALSE"]
        .contains(&text)
}

fn is_address(text: &str) -> bool {
    text.trim().parse::<IpAddr>().is_ok()
}

fn is_network(text: &str) -> bool {
    let parts = text.trim().split_once('/');
    parts.is_some_and(|(address, prefix)| is_address(address) && prefix.parse::<u8>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_on_which_k3s_exits_are_reported() {
        let valid = "debug: 'true'\nv: 2\netcd-s3-timeout: 1m30s\nnode-ip: ['10.0.0.1,fd00::1']\n\
                     cluster-cidr: 10.42.0.0/16,fd00::/56\nnewer-flag: anything\n";
        assert_eq!(check(&[("config.yaml", valid)]), Ok(()));
        for line in [
            "debug: maybe",
            "v: high",
            "etcd-s3-timeout: 30",
            "etcd-s3-timeout: 1.2.3s",
            "node-ip: eth1",
            "service-cidr: 10.43.0.0",
        ] {
            let error = check(&[("config.yaml", line)]).unwrap_err();
            let key = line.split(':').next().unwrap();
            assert!(
                error.contains("config.yaml:1:") && error.contains(&format!("`{key}` must be")),
                "{error}"
            );
        }
    }

    #[test]
    fn a_dual_stack_node_needs_both_addresses() {
        let check_address = |address: &str| {
            let node = format!("node-ip: {address}");
            check(&[("a", "cluster-cidr: 10.42.0.0/16,2001:db8:42::/56"), ("b", &node)])
        };
        assert!(check_address("192.0.2.1").unwrap_err().contains("no IPv6 address"));
        assert_eq!(check_address("[192.0.2.1, '2001:db8::1']"), Ok(()));
    }
}
