//! Merges K3s settings in K3s's order of precedence: command line, then configuration files, then
//! environment. Lists on the command line are appended to those from the files (k3s
//! `pkg/configfilearg/parser.go`).

use std::collections::BTreeMap;

use k3sup_rs_core::yaml;
use serde_json::{Map, Value as Json};

use super::super::flags::{FLAGS, find, unknown_setting_warning};
use super::command::{CommandLine, Flag};

/// The values of each setting: several for a list, otherwise one.
pub type Settings = BTreeMap<String, Vec<String>>;

/// The setting for the names and addresses in a server's certificate. Extra entries are harmless.
const TLS_SAN: &str = "tls-san";

/// Reads the settings of configuration files, in K3s's order. A file that is not a YAML mapping is
/// skipped, because K3s would not run with it.
pub(super) fn from_files<'a>(files: impl Iterator<Item = (&'a str, &'a str)>) -> Settings {
    let mut settings = Settings::new();
    for (name, text) in files {
        let Ok(document) = yaml::parse(name, text) else { continue };
        for entry in document.root().as_map().unwrap_or_default() {
            let values = to_arguments(&entry.value.to_json());
            match entry.key.strip_suffix('+') {
                Some(key) => settings.entry(key.to_owned()).or_default().extend(values),
                None => drop(settings.insert(entry.key.to_string(), values)),
            }
        }
    }
    settings
}

/// Adds the flags of a command line.
pub(super) fn add_flags(settings: &mut Settings, flags: &[Flag]) {
    for (index, flag) in flags.iter().enumerate() {
        let values = settings.entry(flag.name.clone()).or_default();
        // A repeated flag of a newer K3s is treated as a list, so that no value is lost.
        let is_repeated = flags.iter().take(index).any(|earlier| earlier.name == flag.name);
        let is_new_list = is_repeated && unknown_setting_warning(&flag.name).is_some();
        if !is_list(&flag.name) && !is_new_list {
            values.clear();
        }
        values.push(flag.value.clone());
    }
}

/// Adds the settings that are given only in the environment.
pub(super) fn add_environment(settings: &mut Settings, environment: &BTreeMap<String, String>) {
    for flag in FLAGS {
        let value = flag.env.and_then(|name| environment.get(name));
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            settings.entry(flag.name.to_owned()).or_insert_with(|| vec![value.clone()]);
        }
    }
}

/// Returns whether the values of the setting `name` accumulate.
pub fn is_list(name: &str) -> bool {
    find(name).is_some_and(|flag| flag.value_type.is_list())
}

/// Parses user-typed arguments into the form of `config`.
pub fn config_from_arguments(arguments: &str) -> Map<String, Json> {
    let mut settings = Settings::new();
    add_flags(&mut settings, &CommandLine::from_arguments(arguments).flags());
    as_config(&settings)
}

/// Converts settings to the form of `config`.
pub fn as_config(settings: &Settings) -> Map<String, Json> {
    let value = |(name, values): (&String, &Vec<String>)| {
        let value = match values.as_slice() {
            [one] if !is_list(name) => match one.as_str() {
                "true" => Json::Bool(true),
                "false" => Json::Bool(false),
                text => text.into(),
            },
            all => all.into(),
        };
        (name.clone(), value)
    };
    settings.iter().map(value).collect()
}

/// Returns the entries of `wanted` that `settings` does not satisfy. Appended values (`key+`) and
/// certificate names only need to be present; extra values are allowed.
pub fn changes(wanted: &Map<String, Json>, settings: &Settings) -> Map<String, Json> {
    let change = |(key, value): (&String, &Json)| {
        let name = key.trim_suffix('+');
        let desired = canonical(name, &to_arguments(value));
        let current = settings.get(name).map_or_default(|values| canonical(name, values));
        if !key.ends_with('+') && name != TLS_SAN {
            return (desired != current).then(|| (key.clone(), value.clone()));
        }
        let missing: Vec<String> =
            desired.into_iter().filter(|item| !current.contains(item)).collect();
        (!missing.is_empty()).then(|| (format!("{name}+"), missing.into()))
    };
    wanted.iter().filter_map(change).collect()
}

/// Normalizes values so that equivalent ones compare equal.
fn canonical(name: &str, values: &[String]) -> Vec<String> {
    let flag = find(name);
    let is_comma_separated = flag.is_some_and(|flag| flag.value_type.is_comma_separated());
    let mut items: Vec<&str> = if is_comma_separated {
        values.iter().flat_map(|value| value.split(',')).map(str::trim).collect()
    } else {
        values.iter().map(String::as_str).collect()
    };
    // A switch at its default equals an unset one.
    let default_value =
        if flag.is_some_and(|flag| flag.is_on_by_default) { "true" } else { "false" };
    items.retain(|item| !item.is_empty() && *item != default_value);
    if name == "write-kubeconfig-mode" {
        items = items.iter().map(|item| item.trim_start_matches('0')).collect();
    }
    items.sort_unstable();
    items.dedup();
    items.into_iter().map(str::to_owned).collect()
}

/// Converts a YAML value to argument strings as K3s does.
fn to_arguments(value: &Json) -> Vec<String> {
    match value {
        Json::Null => vec![String::new()],
        Json::String(text) => vec![text.clone()],
        Json::Array(items) => items.iter().flat_map(to_arguments).collect(),
        other => vec![other.to_string()],
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn map(value: Json) -> Map<String, Json> {
        serde_json::from_value(value).unwrap()
    }

    fn settings() -> Settings {
        let files = [
            (
                "config.yaml",
                "tls-san: [a]\nflannel-backend: none\nwrite-kubeconfig-mode: \"0644\"\n",
            ),
            ("config.yaml.d/a.yaml", "tls-san+: [b]\nnode-label:\n- x=1\n"),
            ("config.yaml.d/b.yaml", "node-label: y=2\n"),
        ];
        let mut settings = from_files(files.into_iter());
        let command =
            CommandLine::from_arguments("--tls-san c,d --flannel-backend host-gw --debug");
        add_flags(&mut settings, &command.flags());
        let environment = [("K3S_URL", "https://a:6443"), ("K3S_DEBUG", "false")];
        let owned = environment.map(|(a, b)| (a.to_owned(), b.to_owned()));
        add_environment(&mut settings, &BTreeMap::from(owned));
        settings
    }

    #[test]
    fn precedence_matches_k3s() {
        let expected = json!({
            "debug": true, "flannel-backend": "host-gw", "node-label": ["y=2"],
            "server": "https://a:6443", "tls-san": ["a", "b", "c,d"], "write-kubeconfig-mode": "0644",
        });
        assert_eq!(Json::Object(as_config(&settings())), expected);
    }

    #[test]
    fn satisfied_settings_are_not_changes() {
        let same = json!({
            "tls-san": ["d", "c", "b", "a"], "write-kubeconfig-mode": 644, "flannel-backend": "host-gw",
            "tls-san+": ["a"], "secrets-encryption": false, "tls-san-security": true, "disable": [],
        });
        assert_eq!(changes(&map(same), &settings()), Map::new());
        let other = json!({
            "tls-san": ["a", "z"], "debug": false, "node-label": ["y=2"], "tls-san-security": false,
        });
        let expected = json!({ "tls-san+": ["z"], "debug": false, "tls-san-security": false });
        assert_eq!(changes(&map(other), &settings()), map(expected));
    }

    #[test]
    fn a_repeated_flag_of_a_newer_k3s_keeps_all_values() {
        let config = config_from_arguments("--future a --future=b --snapshotter x --snapshotter y");
        assert_eq!(config, map(json!({ "future": ["a", "b"], "snapshotter": "y" })));
    }

    #[test]
    fn typed_arguments_are_settings() {
        let config = config_from_arguments(
            "--disable traefik --disable=servicelb --flannel-iface eth1 --selinux",
        );
        let expected = json!({ "disable": ["traefik", "servicelb"], "flannel-iface": "eth1", "selinux": true });
        assert_eq!(config, map(expected));
    }

    #[test]
    fn ports_are_read_from_the_environment() {
        let mut settings = Settings::new();
        add_environment(&mut settings, &[("K3S_SUPERVISOR_PORT".into(), "9345".into())].into());
        assert_eq!(as_config(&settings), map(json!({ "supervisor-port": "9345" })));
    }
}
