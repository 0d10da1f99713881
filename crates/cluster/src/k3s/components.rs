//! Reads the settings of a Kubernetes component from a node's configuration, as K3s and the built-in
//! node pass them on (k3s `pkg/util/args.go`).

use k3sup_rs_protocol::k3s::flags;
use serde_json::Value as Json;

/// The kubelet's flags whose fields have other names.
const FIELD_NAMES: [(&str, &str); 7] = [
    ("event-qps", "eventRecordQPS"),
    ("image-gc-high-threshold", "imageGCHighThresholdPercent"),
    ("image-gc-low-threshold", "imageGCLowThresholdPercent"),
    ("minimum-image-ttl-duration", "imageMinimumGCAge"),
    ("pod-max-pids", "podPidsLimit"),
    ("registry-qps", "registryPullQPS"),
    ("reserved-cpus", "reservedSystemCPUs"),
];

/// The arguments of one component, and the fields of its configuration file.
///
/// A setting is named like its flag, such as `max-pods`, which also finds the field `maxPods`. A flag
/// takes precedence over its field.
#[derive(Clone, Debug, Default)]
pub struct ComponentSettings {
    arguments: Vec<String>,
    file: Json,
}

impl ComponentSettings {
    /// Reads the arguments that `config` has under `key`, such as `kubelet-arg`, or under its alias.
    pub fn new(config: &Json, key: &str) -> Self {
        let names = [key].into_iter().chain(flags::find(key).and_then(|flag| flag.alias));
        let keys = names.flat_map(|name| [name.to_owned(), format!("{name}+")]);
        let arguments = keys.filter_map(|key| config.get(key)).flat_map(texts).collect();
        Self { arguments, file: Json::Null }
    }

    /// Adds the fields of the component's configuration file.
    pub fn with_file(self, file: Json) -> Self {
        Self { file, ..self }
    }

    /// Adds the arguments by which `longer` extends `base`.
    pub fn with_extension(mut self, base: &Self, longer: &Self) -> Self {
        let added = longer.arguments.strip_prefix(base.arguments.as_slice());
        self.arguments.extend_from_slice(added.unwrap_or_default());
        self
    }

    /// Returns the value of a setting that has only one.
    pub fn value(&self, name: &str) -> Option<String> {
        let flag = self.flags(name).pop().map(str::to_owned);
        flag.or_else(|| texts(self.field(name)?).pop())
    }

    /// Returns the items of a list. Those of a mapping have the form `key=value`.
    pub fn items(&self, name: &str) -> Option<Vec<String>> {
        let flags = self.flags(name);
        if flags.is_empty() {
            return self.field(name).map(texts);
        }
        let items = flags.into_iter().flat_map(|it| it.split(',')).map(str::trim);
        Some(items.filter(|it| !it.is_empty()).map(str::to_owned).collect())
    }

    /// Returns the value of `key` in a mapping. The flag of a threshold has `<` between the two.
    pub fn entry(&self, name: &str, key: &str) -> Option<String> {
        self.items(name)?.iter().rev().find_map(|item| {
            let (own, value) = item.split_once(['=', '<'])?;
            (own.trim() == key).then(|| value.trim().to_owned())
        })
    }

    /// Returns whether the list `name` is given as an addition to the distribution's own items.
    pub fn is_addition(&self, name: &str) -> bool {
        self.pairs().any(|(flag, _)| flag.strip_suffix(['+', '-']) == Some(name))
    }

    /// Returns the flags that override a field with another value. Feature gates are merged instead.
    pub fn overriding_flags(&self) -> Vec<&str> {
        let differs = |name: &&str| {
            let field =
                self.field(name).filter(|it| it.is_object() || self.items(name) != Some(texts(it)));
            field.is_some() && *name != "feature-gates"
        };
        self.pairs().map(|(flag, _)| flag).filter(differs).collect()
    }

    fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        let arguments = self.arguments.iter().map(|it| it.trim_start_matches('-'));
        arguments.map(|it| it.split_once('=').unwrap_or((it, "true")))
    }

    fn flags(&self, name: &str) -> Vec<&str> {
        let own = self.pairs().filter(|(flag, _)| flag.trim_end_matches(['+', '-']) == name);
        own.map(|(_, value)| value).collect()
    }

    fn field(&self, name: &str) -> Option<&Json> {
        let name =
            FIELD_NAMES.iter().find(|(flag, _)| *flag == name).map_or(name, |(_, field)| field);
        let (name, mut fields) = (name.replace('-', ""), self.file.as_object()?.iter());
        let (_, value) = fields.find(|(field, _)| field.eq_ignore_ascii_case(&name))?;
        (!value.is_null()).then_some(value)
    }
}

/// Returns a value as the texts that a command line would have.
fn texts(value: &Json) -> Vec<String> {
    match value {
        Json::Null => Vec::new(),
        Json::String(text) => vec![text.clone()],
        Json::Array(items) => items.iter().flat_map(texts).collect(),
        Json::Object(entries) => {
            entries.iter().map(|(key, value)| format!("{key}={}", texts(value).concat())).collect()
        }
        Json::Bool(_) | Json::Number(_) => vec![value.to_string()],
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_flag_overrides_its_field_unless_they_agree() {
        let config = json!({ "kubelet-arg": ["registry-qps=20", "max-pods=50", "feature-gates=A=true", "v=2"] });
        let file = json!({ "registryPullQPS": 9, "maxPods": 50, "featureGates": { "B": true } });
        let kubelet = ComponentSettings::new(&config, "kubelet-arg").with_file(file);
        assert_eq!(kubelet.overriding_flags(), ["registry-qps"]);
    }

    #[test]
    fn a_setting_is_found_in_every_form_and_a_flag_precedes_its_field() {
        let config = json!({
            "kubelet-arg": ["--max-pods=5", "max-pods=6", "eviction-hard=nodefs.available<5%,memory.available<1Gi"],
            "kubelet-arg+": "cluster-dns+=10.0.0.1,10.0.0.2",
            "kube-controller-arg": ["node-monitor-grace-period=6s"],
        });
        let file = json!({ "maxPods": 7, "podsPerCore": 8, "systemReserved": { "cpu": 1 } });
        let kubelet = ComponentSettings::new(&config, "kubelet-arg").with_file(file);
        let controllers = ComponentSettings::new(&config, "kube-controller-manager-arg");
        for (found, expected) in [
            (kubelet.value("max-pods"), Some("6")),
            (kubelet.value("pods-per-core"), Some("8")),
            (kubelet.value("pods"), None),
            (kubelet.entry("eviction-hard", "memory.available"), Some("1Gi")),
            (kubelet.entry("system-reserved", "cpu"), Some("1")),
            (kubelet.entry("system-reserved", "memory"), None),
            (controllers.value("node-monitor-grace-period"), Some("6s")),
        ] {
            assert_eq!(found.as_deref(), expected);
        }
        assert_eq!(kubelet.items("cluster-dns").unwrap(), ["10.0.0.1", "10.0.0.2"]);
        assert!(kubelet.is_addition("cluster-dns") && !kubelet.is_addition("max-pods"));
    }

    #[test]
    fn only_appended_arguments_extend_the_settings() {
        let of = |arguments: &[&str]| {
            ComponentSettings::new(&json!({ "kubelet-arg": arguments }), "kubelet-arg")
        };
        let pods = |longer: &[&str]| {
            of(&["v=3"]).with_extension(&of(&["v=2"]), &of(longer)).value("max-pods")
        };
        assert_eq!(pods(&["v=2", "max-pods=9"]).as_deref(), Some("9"));
        assert_eq!(pods(&["max-pods=9"]), None);
    }
}
