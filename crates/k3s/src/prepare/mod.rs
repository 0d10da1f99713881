//! Prepares a run on K3s: validates each host's settings before anything is changed, and selects
//! the K3s to install on it.

mod cgroups;
mod defaults;
mod installed;
mod ip_versions;
pub(crate) mod networks;
pub(crate) mod proxy;
mod source;
mod supervisor;
mod versions;

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_cluster::rolling::skew::Version;
use k3sup_rs_cluster::snapshots::endpoint;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::{HostPreparation, Preparation, RunState};
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_protocol::Facts;
use k3sup_rs_protocol::k3s::flags;
use k3sup_rs_protocol::layout::{Distribution, Role, external_installation};
use k3sup_rs_template::{Engine, Var, Vars};
use serde_json::{Map, Value as Json, json};
use source::{K3sSourceResolver, SourceSettings};
pub use source::{PinnedK3s, pinned_k3s, resolve_k3s_channel};
pub use supervisor::k3s_supervisor;
use versions::VersionChoice;
pub use versions::planned_versions;

use crate::node::configured_role;

const K3S: Distribution = Distribution::K3s;

/// The newest series whose source has been compared with what this crate assumes.
const NEWEST_CHECKED: (u64, u64) = (1, 36);

/// The inventory's K3s settings for a host. `secret` says whether `config` contains a secret, and
/// `endpoint` is the external datastore's address, or empty if there is none.
struct K3sHostSettings {
    name: String,
    role: Role,
    config: Map<String, Json>,
    secret: bool,
    endpoint: String,
    architecture: String,
    source_settings: SourceSettings,
    /// The TLS files of the external datastore, keyed by variable name. An unset file is an empty
    /// string.
    datastore: Json,
    /// The variables that describe a K3s installed by another tool.
    installed: BTreeMap<String, Var>,
    /// The names in `config` that the K3s on the host is not configured with yet.
    new_settings: Vec<String>,
    /// The address at which a server reaches its own supervisor, if that is not the usual one.
    supervisor: Option<String>,
}

/// Validates the K3s settings of a run's hosts, and chooses the release for each.
pub(crate) struct ReleasePlanner<'a> {
    run: &'a mut dyn RunState,
}

impl<'a> ReleasePlanner<'a> {
    pub(crate) fn new(run: &'a mut dyn RunState) -> Self {
        Self { run }
    }

    /// Returns whether the cluster's data is in an external datastore.
    fn uses_external_datastore(&self, hosts: &[K3sHostSettings]) -> bool {
        let has_endpoint =
            |host: &K3sHostSettings| host.role == Role::Server && !host.endpoint.is_empty();
        hosts.iter().any(has_endpoint) || self.has_datastore()
    }

    /// Validates the settings of all hosts whose facts are known, and sets their `k3s_config`
    /// variable. If `installs` is set, the playbook installs K3s, so this also selects the release
    /// and sets `k3s_source`.
    ///
    /// # Errors
    /// Returns an error if `config` has forbidden settings or no K3s binary is available.
    pub(crate) async fn prepare_k3s(&mut self, installs: bool) -> Result<Preparation, Failure> {
        let mut hosts = self.k3s_hosts()?;
        validate_settings(&hosts)?;
        ip_versions::check(self.run)?;
        let new_settings: BTreeSet<&String> =
            hosts.iter().flat_map(|host| &host.new_settings).collect();
        for warning in new_settings.iter().filter_map(|name| flags::unknown_setting_warning(name)) {
            self.run.warn(warning);
        }
        let external = self.uses_external_datastore(&hosts);
        let mut sources = K3sSourceResolver::new(self.run.is_check_mode());
        // A run that does not install K3s needs no binary.
        let choices = if installs {
            let choices = self.choose_k3s(&hosts, &mut sources).await?;
            self.check_k3s_version_changes(&hosts, &choices, external)?;
            choices
        } else {
            Vec::new()
        };
        let mut resolved = Vec::new();
        for (host, choice) in hosts.iter().zip(&choices) {
            let source = sources.resolve(&host.source_settings, &host.architecture, choice).await?;
            let is_empty = |key: &str| source.get(key).is_none_or(|value| value == "");
            if !matches!(choice, VersionChoice::Keep(_)) && is_empty("binary") && is_empty("url") {
                let name = &host.name;
                self.run.warn(format!("{name}: without --check, a run would download K3s first"));
            }
            resolved.push(source);
        }
        let version = |source: &Json| Version::parse(source.get("version")?.as_str()?);
        let planned: Vec<Version> = resolved.iter().filter_map(version).collect();
        defaults::encrypt_secrets(self.run, &mut hosts, &planned);
        let mut preparation = Preparation {
            differences: differences(&hosts),
            has_external_datastore: external,
            ..Preparation::default()
        };
        let mut resolved = resolved.into_iter();
        for host in hosts {
            let mut config = flags::settings_for_role(host.role, &host.config);
            endpoint::normalize_s3_endpoint(&mut config);
            let config = Json::Object(config);
            let mut vars =
                BTreeMap::from([("k3s_config".to_owned(), Var::data(config, host.secret))]);
            vars.insert("k3s_datastore".to_owned(), Var::Plain(host.datastore));
            vars.insert("k3s_external".to_owned(), Var::Plain(external.into()));
            vars.extend(host.installed);
            let is_unknown = |name: &&String| flags::unknown_setting_warning(name).is_some();
            let unknown: Vec<&String> = host.new_settings.iter().filter(is_unknown).collect();
            vars.insert("k3s_unknown_settings".to_owned(), Var::Plain(json!(unknown)));
            vars.insert("k3s_new_settings".to_owned(), Var::Plain(json!(host.new_settings)));
            vars.extend(resolved.next().map(|it| ("k3s_source".to_owned(), Var::Plain(it))));
            preparation.hosts.push(HostPreparation {
                disables_kubelet: host.config.get("disable-agent") == Some(&Json::Bool(true)),
                name: host.name,
                supervisor: host.supervisor,
                vars,
            });
        }
        if let Some(warning) = Version::unchecked_warning(&planned, "K3s", NEWEST_CHECKED) {
            self.run.warn(warning);
        }
        defaults::set_agent_token(self.run, &mut preparation)?;
        defaults::keep_s3_folder(self.run, &mut preparation);
        Ok(preparation)
    }

    /// Returns whether the inventory gives any server an external datastore, including servers that
    /// are offline.
    fn has_datastore(&self) -> bool {
        // A value that depends on the host's facts is evaluated once the host responds.
        self.run.hosts_with_vars().iter().any(|(host, vars)| {
            host.role == Some(Role::Server) && NodeSettings::of(vars).datastore_endpoint().is_some()
        })
    }

    fn k3s_hosts(&self) -> Result<Vec<K3sHostSettings>, Failure> {
        let engine = self.run.engine();
        let mut hosts = Vec::new();
        for (host, vars) in self.run.hosts_with_vars() {
            let (Some(facts), Some(role @ (Role::Server | Role::Agent))) = (host.facts, host.role)
            else {
                continue;
            };
            let bad_input = |reason: String| {
                Failure::new(ExitCode::BadInput, format!("{}: {reason}", host.name))
            };
            let (config, secret) =
                value(engine, &vars, "config | default({})").map_err(bad_input)?;
            let Json::Object(mut config) = config else {
                return Err(bad_input("`config` must be a mapping of K3s's settings".to_owned()));
            };
            if role == Role::Server {
                let server_role = configured_role(&vars);
                let role_settings =
                    flags::settings_for_server_role(&server_role).ok_or_else(|| {
                        bad_input(format!(
                            "`server_role` must be `all`, `etcd` or `control-plane`, found \
                             `{server_role}`"
                        ))
                    })?;
                config
                    .extend(role_settings.iter().map(|key| ((*key).to_owned(), Json::Bool(true))));
            }
            let (endpoint, _) =
                value(engine, &vars, "datastore_endpoint | default('')").map_err(bad_input)?;
            let installed = external_installation(K3S, role, facts);
            let endpoint = match endpoint.as_str() {
                Some(eval_var) if !eval_var.is_empty() => eval_var,
                _ => installed.and_then(installed::endpoint).unwrap_or_default(),
            };
            let eval_var = |name: &str| {
                let expression = format!("{name} | default(none)");
                value(engine, &vars, &expression).map(|(value, _)| value)
            };
            hosts.push(K3sHostSettings {
                name: host.name.to_owned(),
                role,
                new_settings: new_settings(role, &config, facts),
                supervisor: (role == Role::Server)
                    .then(|| k3s_supervisor(engine, &vars, facts))
                    .flatten(),
                config,
                secret,
                endpoint: endpoint.to_owned(),
                installed: installed::vars(installed),
                architecture: facts.architecture.clone(),
                datastore: source::files(
                    &eval_var,
                    &["datastore_cafile", "datastore_certfile", "datastore_keyfile"],
                )
                .map_err(bad_input)?,
                source_settings: SourceSettings::from_vars(eval_var).map_err(bad_input)?,
            });
        }
        Ok(hosts)
    }
}

/// Returns the names in `config` that apply to `role` and that the host's K3s is not configured with yet.
///
/// Only these are checked against the binary, so a run that changes nothing does not start it.
fn new_settings(role: Role, config: &Map<String, Json>, facts: &Facts) -> Vec<String> {
    let installed = facts.k3s.iter().find(|installed| installed.role() == role);
    flags::settings_for_role(role, config)
        .keys()
        .map(|key| key.trim_suffix('+').to_owned())
        .filter(|name| installed.is_none_or(|installed| !installed.settings.contains_key(name)))
        .collect()
}

fn value(engine: &Engine, vars: &Vars, expression: &str) -> Result<(Json, bool), String> {
    let template = json!(format!("{{{{ {expression} }}}}"));
    let evaluated = engine.evaluate(&template, vars).map_err(|error| error.to_string())?;
    Ok((evaluated.value, evaluated.secret))
}

/// Returns the settings that must be equal on all servers but differ.
fn differences(hosts: &[K3sHostSettings]) -> Vec<String> {
    let servers = || hosts.iter().filter(|host| host.role == Role::Server);
    let configs: Vec<(&str, &Map<String, Json>)> =
        servers().map(|host| (host.name.as_str(), &host.config)).collect();
    let mut messages = flags::differences(&configs);
    let mut endpoints: Vec<&str> = servers().map(|host| host.endpoint.as_str()).collect();
    endpoints.dedup();
    if endpoints.len() > 1 {
        // Do not print the value, because it may contain a password.
        messages.push("`datastore_endpoint` must be equal on all servers".to_owned());
    }
    messages
}

fn invalid_settings_failure(problems: &[String]) -> Failure {
    Failure::new(ExitCode::BadInput, problems.join("\n"))
        .hint("nothing was changed; `config` is documented in docs/guide/k3s.md")
}

/// Validates each host's settings and reports all problems at once.
fn validate_settings(hosts: &[K3sHostSettings]) -> Result<(), Failure> {
    let mut problems: Vec<String> = Vec::new();
    for host in hosts {
        let host_problems = flags::check(host.role, &host.config);
        problems
            .extend(host_problems.into_iter().map(|problem| format!("{}: {problem}", host.name)));
    }
    let servers = || hosts.iter().filter(|host| host.role == Role::Server);
    let mut endpoints: Vec<&str> = servers().map(|host| host.endpoint.as_str()).collect();
    endpoints.sort_unstable();
    endpoints.dedup();
    problems.extend(endpoints.iter().filter_map(|endpoint| endpoint_problem(endpoint)));
    if problems.is_empty() { Ok(()) } else { Err(invalid_settings_failure(&problems)) }
}

/// Returns the problem with a datastore address, if any. K3s expects `<scheme>://<authority>`.
fn endpoint_problem(endpoint: &str) -> Option<String> {
    const SCHEMES: [&str; 6] = ["postgres", "postgresql", "mysql", "http", "https", "nats"];
    if endpoint.is_empty() {
        return None;
    }
    match endpoint.split_once("://") {
        Some((scheme, rest)) if SCHEMES.contains(&scheme) && !rest.is_empty() => None,
        Some(("sqlite", _)) => Some(
            "`datastore_endpoint`: SQLite is local to one server; omit the setting to use \
                 embedded etcd"
                .to_owned(),
        ),
        _ => Some(
            "`datastore_endpoint` must be like postgres://…, mysql://… or https://host:2379,…"
                .to_owned(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(name: &str, config: &Json, endpoint: &str) -> K3sHostSettings {
        K3sHostSettings {
            name: name.to_owned(),
            role: Role::Server,
            config: config.as_object().unwrap().clone(),
            secret: false,
            endpoint: endpoint.to_owned(),
            architecture: "x86_64".to_owned(),
            source_settings: SourceSettings::default(),
            datastore: Json::Null,
            installed: BTreeMap::new(),
            new_settings: Vec::new(),
            supervisor: None,
        }
    }

    #[test]
    fn all_problems_are_reported_at_once_without_passwords() {
        let hosts = [
            host("s1", &json!({ "cluster-init": true }), "mysql://u:hunter2@tcp(db)/k"),
            host("s2", &json!({ "service-cidr": "10.9.0.0/16" }), "etcd"),
        ];
        let different = differences(&hosts).join("\n");
        for expected in ["`service-cidr` must be equal", "`datastore_endpoint` must be equal"] {
            assert!(different.contains(expected), "{expected}: {different}");
        }
        assert!(!different.contains("hunter2"));
        let failure = validate_settings(&hosts).unwrap_err();
        assert_eq!(failure.code, ExitCode::BadInput);
        for expected in ["s1: `cluster-init` cannot be set", "must be like postgres://"] {
            assert!(failure.message.contains(expected), "{expected}: {}", failure.message);
        }
        assert!(!failure.message.contains("hunter2"));
        let alike = [host("s1", &json!({}), ""), host("s2", &json!({}), "")];
        assert!(validate_settings(&alike).is_ok() && differences(&alike).is_empty());
    }
}
