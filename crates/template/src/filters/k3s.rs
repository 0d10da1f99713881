//! Filters for K3s playbooks: converting settings, comparing them with those on a host, and
//! checking versions.

use std::collections::BTreeMap;

use k3sup_rs_cluster::decisions::versions::has_change;
use k3sup_rs_cluster::labels::is_reserved_label;
use k3sup_rs_cluster::rolling::skew::{Version, store_refusal};
use k3sup_rs_core::version::k3s_binary_version;
use k3sup_rs_protocol::k3s::installed;
use minijinja::value::Value;
use minijinja::{Environment, Error};
use serde_json::{Map, Value as Json};

use super::super::json::{from_json, to_json};
use super::{add_filter, invalid, items_of, text_of};

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "k3s_settings", |arguments, _| settings_from_arguments(arguments));
    add_filter(env, "k3s_changes", |desired, args| {
        changed_settings(desired, &args.required("there")?)
    });
    add_filter(env, "without_reserved_labels", |labels, _| without_reserved_labels(labels));
    add_filter(env, "without_flags", |text, args| {
        without_flags(&text_of(text)?, &args.required("names")?).map(Value::from)
    });
    add_filter(env, "with_environment", |text, args| {
        with_environment(&text_of(text)?, &args.required("variables")?).map(Value::from)
    });
    add_filter(env, "assignments", |list, _| parse_assignments(list));
    add_filter(env, "k3s_since", |output, args| {
        let releases: Result<Vec<String>, Error> =
            items_of(&args.required("releases")?)?.iter().map(text_of).collect();
        has_change_from(&text_of(output)?, &releases?).map(Value::from)
    });
    add_filter(env, "k3s_data_refusal", |from, args| {
        Ok(Value::from(data_incompatibility(&text_of(from)?, &args.required_text("to")?)))
    });
}

/// Converts K3s command-line arguments to a mapping of settings.
fn settings_from_arguments(arguments: &Value) -> Result<Value, Error> {
    Ok(from_json(&Json::Object(installed::config_from_arguments(&text_of(arguments)?))))
}

/// Returns the `desired` settings that differ from the host's `current` settings.
fn changed_settings(desired: &Value, current: &Value) -> Result<Value, Error> {
    let current: installed::Settings = serde_json::from_value(to_json(current)?).map_err(|_| {
        invalid("the host's current K3s settings must map each name to a list of strings")
    })?;
    Ok(from_json(&Json::Object(installed::changes(&to_json_map(desired)?, &current))))
}

/// Removes the labels that a kubelet may not register with. An item may hold several labels.
fn without_reserved_labels(labels: &Value) -> Result<Value, Error> {
    let mut items = Vec::new();
    for item in items_of(labels)? {
        let text = text_of(&item)?;
        let allowed: Vec<&str> =
            text.split(',').filter(|label| !is_reserved_label(label)).collect();
        items.extend((!allowed.is_empty()).then(|| allowed.join(",")));
    }
    Ok(Value::from(items))
}

/// Removes the named flags from the command line in a unit file.
fn without_flags(text: &str, names: &Value) -> Result<String, Error> {
    let names: Result<Vec<String>, Error> = items_of(names)?.iter().map(text_of).collect();
    Ok(installed::without_flags(text, &names?))
}

/// Sets `variables` in the text of an environment file.
fn with_environment(text: &str, variables: &Value) -> Result<String, Error> {
    let variables = to_json_map(variables)?;
    let text_of = |value: &Json| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let variables: BTreeMap<String, String> =
        variables.iter().map(|(name, value)| (name.clone(), text_of(value))).collect();
    Ok(installed::with_variables(text, &variables))
}

/// Converts a list of `NAME=value` strings to a mapping.
fn parse_assignments(list: &Value) -> Result<Value, Error> {
    let mut variables = Map::new();
    for item in items_of(list)? {
        let text = text_of(&item)?;
        let Some((name, value)) = text.split_once('=') else {
            return Err(invalid(
                "each item passed to `assignments` must have the form `NAME=value`",
            ));
        };
        variables.insert(name.trim().to_owned(), value.into());
    }
    Ok(from_json(&Json::Object(variables)))
}

fn to_json_map(value: &Value) -> Result<Map<String, Json>, Error> {
    match to_json(value)? {
        Json::Object(map) => Ok(map),
        Json::Null => Ok(Map::new()),
        _ => Err(invalid("the K3s settings or environment variables are not a mapping")),
    }
}

/// Returns the reason that one K3s version cannot use a server's data from another, given the
/// `--version` output of both. Empty if no incompatibility is known.
fn data_incompatibility(from: &str, to: &str) -> String {
    let versions = k3s_binary_version(from.as_bytes()).zip(k3s_binary_version(to.as_bytes()));
    versions.and_then(|(from, to)| store_refusal(&from, &to)).unwrap_or_default()
}

/// Returns whether the K3s that printed `output` for `--version` has a change that first appeared in
/// `releases`, one for each minor version that received it. Later minor versions have the change, and a
/// build whose version cannot be read is assumed to have it.
fn has_change_from(output: &str, releases: &[String]) -> Result<bool, Error> {
    let first_versions: Option<Vec<Version>> =
        releases.iter().map(|text| Version::parse(text)).collect();
    let first_versions = first_versions.ok_or_else(|| {
        invalid("a release passed to `k3s_since` is not a version such as 1.30.11")
    })?;
    let version = k3s_binary_version(output.as_bytes()).and_then(|text| Version::parse(&text));
    Ok(version.is_none_or(|version| has_change(version, &first_versions)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backported_change_is_found_in_each_minor_version() {
        let releases = ["1.30.11", "1.31.7"].map(str::to_owned);
        for (version, expected) in [
            ("v1.29.15+k3s1", false),
            ("v1.30.10+k3s1", false),
            ("v1.30.11+k3s1", true),
            ("v1.31.6+k3s2", false),
            ("v1.31.7+k3s1", true),
            ("v1.32.0+k3s1", true),
            ("dev", true),
        ] {
            let output = format!("k3s version {version} (ab)\ngo version go1.24");
            assert_eq!(has_change_from(&output, &releases).unwrap(), expected, "{version}");
        }
        assert!(has_change_from("", &["soon".to_owned()]).is_err());
    }

    #[test]
    fn etcd_downgrades_are_refused_unless_versions_are_unknown() {
        let refusal = |from: &str, to: &str| data_incompatibility(from, to);
        assert_eq!(
            refusal(
                "k3s version v1.33.11+k3s1 (ab)\ngo version go1.24",
                "k3s version v1.33.10+k3s1 (cd)"
            ),
            "v1.33.11+k3s1 has etcd 3.6, and etcd 3.5 in v1.33.10+k3s1 does not start on its data"
        );
        assert_eq!(refusal("k3s version v1.33.10+k3s1", "k3s version v1.33.9+k3s1"), "");
        assert_eq!(
            refusal("", "k3s version v1.33.10+k3s1"),
            "",
            "the previous binary reported no version"
        );
    }
}
