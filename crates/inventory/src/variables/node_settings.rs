//! Normalizes a node's own settings: `config`, and its counterparts in k3s-ansible inventories.

use k3sup_rs_cluster::k3s::PACKAGED_COMPONENTS;
use k3sup_rs_core::yaml::{SourcePosition, did_you_mean};
use k3sup_rs_protocol::k3s::flags::{self, K3sFlagType};
use k3sup_rs_protocol::k3s::installed;
use k3sup_rs_protocol::layout::Distribution;
use serde_json::{Map, Value as Json};

use super::description::Form;
use super::input::{Input, as_list, contains_template, scalar_text};
use super::normalize::Normalizer;
use super::syntax::Syntax;

/// The variable that holds the settings. The others are merged into it.
pub(super) const CONFIG: &str = "config";

/// The setting that becomes the variable `datastore_endpoint`.
pub(super) const DATASTORE_SETTING: &str = "datastore-endpoint";

/// The setting that names a node. Only the variables of k3s-ansible may have it.
pub(super) const NAME_SETTING: &str = "node-name";

/// Returns the word that `word` was probably meant to be, in a `setting` that accepts any and ignores
/// unknown ones.
pub fn intended_value(setting: &str, word: &str) -> Option<&'static str> {
    did_you_mean(word, PACKAGED_COMPONENTS)
        .filter(|_| setting == "disable" && !PACKAGED_COMPONENTS.contains(&word))
}

/// Returns the form of a setting: its own syntax if it has one, and otherwise that of its type.
pub(super) fn setting_form(name: &str) -> Form {
    match name {
        "node-label" => Form::Pairs(&Form::Joined(Syntax::Label)),
        "node-taint" => Form::Pairs(&Form::Joined(Syntax::Taint)),
        "tls-san" => Form::List(&Form::Joined(Syntax::CertificateName)),
        "cluster-domain" => Form::Text(Syntax::Host),
        "flannel-iface" => Form::Text(Syntax::Word),
        "service-node-port-range" => Form::Text(Syntax::PortRange),
        "write-kubeconfig-mode" => Form::Text(Syntax::FileMode),
        "etcd-s3-endpoint-ca" => Form::Text(Syntax::Any),
        "etcd-snapshot-schedule-cron" => Form::Text(Syntax::Schedule),
        "egress-selector-mode" => Form::Choice(&["agent", "cluster", "disabled", "pod"]),
        // The last two were removed in K3s 1.27 and 1.26.
        "flannel-backend" => Form::Choice(&[
            "vxlan",
            "wireguard-native",
            "host-gw",
            "tailscale",
            "none",
            "ipsec",
            "wireguard",
        ]),
        _ if name.ends_with("-arg") => Form::Pairs(&Form::Text(Syntax::Argument)),
        _ => flags::find_setting(name).map_or(Form::Scalars, |flag| type_form(flag.value_type)),
    }
}

fn type_form(value_type: K3sFlagType) -> Form {
    match value_type {
        K3sFlagType::Switch => Form::Boolean,
        K3sFlagType::Integer => Form::Integer(0, u32::MAX),
        K3sFlagType::Port => Form::Integer(0, 65535),
        K3sFlagType::Duration => Form::Text(Syntax::Duration),
        K3sFlagType::Address => Form::Text(Syntax::IpAddress),
        K3sFlagType::Words => Form::List(&Form::Joined(Syntax::Word)),
        K3sFlagType::Addresses => Form::List(&Form::Joined(Syntax::IpAddress)),
        K3sFlagType::Networks => Form::List(&Form::Joined(Syntax::Cidr)),
        _ => Form::Scalars,
    }
}

impl Normalizer<'_> {
    pub(super) fn settings(&mut self, input: &Input<'_>) -> Json {
        self.is_verbatim = true;
        let mut settings = Map::new();
        for (key, mark, value) in input.entries() {
            let name = key.trim_suffix('+');
            if !self.check_setting_name(input, name, &mark) {
                continue;
            }
            let form = setting_form(name);
            // K3s passes a key without a value as an empty flag, which it cannot parse as these.
            let needs_value =
                matches!(form, Form::Boolean | Form::Integer(..)) || name.ends_with("-cidr");
            if value.value.is_null() && needs_value {
                self.problems.invalid.push(mark.finding(format!("`{}` has no value", value.path)));
            }
            let normal =
                if value.value.is_null() { Json::Null } else { self.normalize(form, &value) };
            if name == "disable" {
                self.warn_about_components(&value.derived(&normal));
            }
            settings.insert(key.to_owned(), normal);
        }
        settings.into()
    }

    /// Reports the problems with a setting's name. Returns whether the setting is kept.
    fn check_setting_name(
        &mut self,
        settings: &Input<'_>,
        name: &str,
        mark: &SourcePosition,
    ) -> bool {
        let path = &settings.path;
        // k3s-ansible leaves the way of joining to the user; here, a run determines it.
        match name {
            _ if path == CONFIG => {}
            DATASTORE_SETTING | NAME_SETTING => return true,
            "cluster-init" => return false,
            "token" | "token-file" | "server" => {
                let variable = if name == "server" { "api_endpoint" } else { "token" };
                let warning = mark.finding(format!("`{path}`: `{name}` is ignored"));
                self.problems.warnings.push(warning.hint(format!("set the variable `{variable}`")));
                return false;
            }
            _ => {}
        }
        if self.node.distribution == Distribution::K3s {
            let setting = Map::from_iter([(name.to_owned(), Json::Null)]);
            let problems = flags::check(self.node.role, &setting).into_iter();
            let origin = if path == CONFIG { String::new() } else { format!("`{path}`: ") };
            self.problems.invalid.extend(problems.map(|text| mark.finding(origin.clone() + &text)));
        }
        // A name that resembles no known one may belong to a newer K3s, and is checked on the host.
        let usual = name.trim_start_matches('-').replace('_', "-").to_ascii_lowercase();
        if name.len() > 2
            && flags::unknown_setting_warning(name).is_some()
            && let Some(suggestion) = did_you_mean(&usual, flags::setting_names())
        {
            let warning = mark.finding(format!("`{path}`: `{name}` is not a known setting"));
            self.problems.warnings.push(warning.hint(format!("did you mean `{suggestion}`?")));
        }
        true
    }

    fn warn_about_components(&mut self, input: &Input<'_>) {
        for text in as_list(input.value).iter().map(scalar_text) {
            for name in text.split(',').map(str::trim) {
                if let Some(suggestion) = intended_value("disable", name) {
                    let message = format!("`{}`: K3s has no component `{name}`", input.path);
                    let hint = format!("did you mean `{suggestion}`?");
                    self.problems.warnings.push(input.mark.finding(message).hint(hint));
                }
            }
        }
    }

    /// Converts command-line arguments, in one string or in a list, to settings.
    pub(super) fn arguments(&mut self, input: &Input<'_>) -> Json {
        if input.value.is_object() {
            return self.settings(input);
        }
        if self.skips_templates && contains_template(input.value) {
            return input.value.clone();
        }
        let parts = if input.value.is_array() { input.items() } else { vec![input.clone()] };
        let Some(words) = parts.iter().map(Input::text).collect::<Option<Vec<_>>>() else {
            return self.expected(input, "flags as text, or a list of them");
        };
        let text = words.join(" ");
        for word in installed::stray_words(&text) {
            if !matches!(word.trim(), "" | "server" | "agent" | "true") {
                let predicate = "is neither a flag nor the value of one: repeat the flag for each \
                    value, and write a switch as `--name=false`";
                self.reject(&input.derived(&word.into()), predicate);
            }
        }
        self.settings(&input.derived(&installed::config_from_arguments(&text).into()))
    }
}

/// Adds `later` to `settings` as K3s adds its command line to its files: the items of a list are
/// appended, and any other value is replaced.
pub(super) fn merge(settings: &mut Map<String, Json>, later: Map<String, Json>) {
    for (key, value) in later {
        match settings.get_mut(&key).filter(|_| installed::is_list(key.trim_end_matches('+'))) {
            Some(earlier) => {
                let added = as_list(&value);
                let mut items = as_list(earlier).to_vec();
                items.retain(|item| !added.contains(item));
                items.extend_from_slice(added);
                *earlier = items.into();
            }
            None => drop(settings.insert(key, value)),
        }
    }
}
