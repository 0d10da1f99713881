//! Finds values in K3s's configuration files on which K3s would exit when it starts.
//!
//! K3s turns each entry into `--key=value` (k3s `pkg/configfilearg/parser.go`).

use std::net::IpAddr;

use k3sup_rs_core::duration;
use k3sup_rs_core::yaml::{self, Entry, Node, SourceDiagnostic, Value};
use k3sup_rs_protocol::k3s::flags::{self, K3sFlagType};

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
}
