//! Prepares a run on K3s: validates each host's settings before anything is changed, and selects
//! the K3s to install on it.

mod cgroups;
mod download;
mod elf;
mod installed;
mod source;
mod supervisor;
mod versions;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value as Json, json};

use super::Run;
use super::address::said_role;
use super::library::{Found, Library};
use super::vars::PlayVars;
use crate::cluster::k3s::flags;
use crate::cluster::layout::{Distribution, Role, kept};
use crate::cluster::snapshots::endpoint;
use crate::error::{ExitCode, Failure};
use crate::protocol::Facts;
use crate::template::{Engine, Var, Vars};
pub use source::{Named, k3s_named, k3s_newest};
use source::{Said, Sources};
pub use supervisor::k3s_supervisor;
use versions::Choice;
pub use versions::k3s_versions;

/// Returns the playbook `name` for `distribution`. K3s has its own playbooks in the `k3s/`
/// subdirectory. A built-in playbook that exists only for the embedded node is rejected.
pub(super) fn playbook(
    library: &Library,
    distribution: Distribution,
    name: &str,
) -> Result<Found, Failure> {
    let bad = |why: String| Failure::new(ExitCode::BadInput, why);
    if distribution == Distribution::Embedded || library.is_ones_own() {
        return library.playbook(name).map_err(bad);
    }
    if let Ok(found) = library.playbook(&format!("k3s/{name}")) {
        return Ok(found);
    }
    let found = library.playbook(name).map_err(bad)?;
    if found.origin == "built in" {
        let why = format!("{name} is not available for `distribution: k3s`");
        return Err(bad(why).hint("available playbooks include site.yml (`up`) and reset.yml (`reset`)"));
    }
    Ok(found)
}

const K3S: Distribution = Distribution::K3s;

/// The inventory's K3s settings for a host.
struct Host {
    name: String,
    role: Role,
    config: Map<String, Json>,
    secret: bool,
    endpoint: String,
    architecture: String,
    said: Said,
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

impl Run<'_> {
    /// Validates the settings of all hosts whose facts are known, and sets their `k3s_config` and
    /// `k3s_source` variables.
    ///
    /// Settings that differ between servers are recorded for [`Run::refuse_k3s_differences`].
    ///
    /// # Errors
    /// Returns an error if `config` has forbidden settings or no K3s binary is available.
    pub(super) async fn prepare_k3s(&mut self) -> Result<(), Failure> {
        if self.fleet.distribution != Distribution::K3s {
            return Ok(());
        }
        let hosts = self.k3s_hosts()?;
        check(&hosts)?;
        let new_settings: BTreeSet<&String> =
            hosts.iter().flat_map(|host| &host.new_settings).collect();
        for warning in new_settings.iter().filter_map(|name| flags::unknown_setting_warning(name)) {
            self.context.warn(warning);
        }
        self.cluster.differences = differences(&hosts);
        let has_endpoint = |host: &Host| host.role == Role::Server && !host.endpoint.is_empty();
        self.cluster.external = hosts.iter().any(has_endpoint) || self.has_datastore();
        let mut sources = Sources::new(self.context.options.check);
        // A run that does not install K3s needs no binary.
        let choices = if self.installs {
            let choices = self.choose_k3s(&hosts, &mut sources).await?;
            self.judge_k3s(&hosts, &choices)?;
            choices
        } else {
            Vec::new()
        };
        let mut choices = choices.into_iter();
        for host in hosts {
            let mut place = self.cluster.places.get_mut(&host.name);
            if let (Some(place), Some(supervisor)) = (&mut place, host.supervisor) {
                place.supervisor = supervisor;
            }
            if let Some(node) = place.and_then(|place| place.k3s.as_mut()) {
                node.has_kubelet &= host.config.get("disable-agent") != Some(&Json::Bool(true));
            }
            let mut config = flags::of_role(host.role, &host.config);
            endpoint::settle(&mut config);
            let config = Json::Object(config);
            let mut vars =
                BTreeMap::from([("k3s_config".to_owned(), Var::data(config, host.secret))]);
            vars.insert("k3s_datastore".to_owned(), Var::Plain(host.datastore));
            vars.insert("k3s_external".to_owned(), Var::Plain(self.cluster.external.into()));
            vars.extend(host.installed);
            let is_unknown = |name: &&String| flags::unknown_setting_warning(name).is_some();
            let unknown: Vec<&String> = host.new_settings.iter().filter(is_unknown).collect();
            vars.insert("k3s_unknown_settings".to_owned(), Var::Plain(json!(unknown)));
            vars.insert("k3s_new_settings".to_owned(), Var::Plain(json!(host.new_settings)));
            if let Some(choice) = choices.next() {
                let source = sources.resolve(&host.said, &host.architecture, &choice).await?;
                let is_empty = |key: &str| source.get(key).is_none_or(|value| value == "");
                if !matches!(choice, Choice::Stays(_)) && is_empty("binary") && is_empty("url") {
                    self.context.warn(format!("{}: a run would download K3s first", host.name));
                }
                vars.insert("k3s_source".to_owned(), Var::Plain(source));
            }
            self.cluster.more_vars.entry(host.name).or_default().extend(vars);
        }
        Ok(())
    }

    /// Fails if [`Run::prepare_k3s`] found settings that differ between servers.
    pub(super) fn refuse_k3s_differences(&self) -> Result<(), Failure> {
        match self.cluster.differences.as_slice() {
            [] => Ok(()),
            differences => Err(refused(differences)),
        }
    }

    /// Returns whether the inventory gives any server an external datastore, including servers that
    /// are offline.
    fn has_datastore(&self) -> bool {
        let no_play = PlayVars::default();
        let scope = self.scope(&no_play);
        self.hosts.iter().filter(|host| host.fleet.role == Some(Role::Server)).any(|host| {
            let vars = scope.task(host, &Map::new(), BTreeMap::new());
            let said = value(&self.context.engine, &vars, "datastore_endpoint | default('')");
            // A value that depends on the host's facts is evaluated once the host responds.
            said.is_ok_and(|(endpoint, _)| endpoint.as_str().is_some_and(|text| !text.is_empty()))
        })
    }

    fn k3s_hosts(&self) -> Result<Vec<Host>, Failure> {
        let no_play = PlayVars::default();
        let scope = self.scope(&no_play);
        let engine = &self.context.engine;
        let mut hosts = Vec::new();
        for host in &self.hosts {
            let (Some(facts), Some(role @ (Role::Server | Role::Agent))) =
                (host.facts(), host.fleet.role)
            else {
                continue;
            };
            let vars = scope.task(host, &Map::new(), BTreeMap::new());
            let bad =
                |why: String| Failure::new(ExitCode::BadInput, format!("{}: {why}", host.name()));
            let (config, secret) = value(engine, &vars, "config | default({})").map_err(bad)?;
            let Json::Object(mut config) = config else {
                return Err(bad("`config` must be a mapping of K3s's settings".to_owned()));
            };
            if role == Role::Server {
                let server_role = said_role(engine, &vars);
                let own = flags::of_server_role(&server_role).ok_or_else(|| {
                    bad(format!(
                        "`server_role` must be `all`, `etcd` or `control-plane`, found \
                             `{server_role}`"
                    ))
                })?;
                config.extend(own.iter().map(|key| ((*key).to_owned(), Json::Bool(true))));
            }
            let (endpoint, _) =
                value(engine, &vars, "datastore_endpoint | default('')").map_err(bad)?;
            let installed = kept(K3S, role, facts);
            let endpoint = match endpoint.as_str() {
                Some(said) if !said.is_empty() => said,
                _ => installed.and_then(installed::endpoint).unwrap_or_default(),
            };
            let said = |name: &str| {
                let expression = format!("{name} | default(none)");
                value(engine, &vars, &expression).map(|(value, _)| value)
            };
            hosts.push(Host {
                name: host.name().to_owned(),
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
                    &said,
                    &["datastore_cafile", "datastore_certfile", "datastore_keyfile"],
                )
                .map_err(bad)?,
                said: Said::of(said).map_err(bad)?,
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
    flags::of_role(role, config)
        .keys()
        .map(|key| key.strip_suffix('+').unwrap_or(key).to_owned())
        .filter(|name| installed.is_none_or(|installed| !installed.settings.contains_key(name)))
        .collect()
}

fn value(engine: &Engine, vars: &Vars, expression: &str) -> Result<(Json, bool), String> {
    let template = json!(format!("{{{{ {expression} }}}}"));
    let evaluated = engine.evaluate(&template, vars).map_err(|error| error.to_string())?;
    Ok((evaluated.value, evaluated.secret))
}

/// Returns the settings that must be equal on all servers but differ.
fn differences(hosts: &[Host]) -> Vec<String> {
    let servers = || hosts.iter().filter(|host| host.role == Role::Server);
    let configs: Vec<(&str, &Map<String, Json>)> =
        servers().map(|host| (host.name.as_str(), &host.config)).collect();
    let mut found = flags::differences(&configs);
    let mut endpoints: Vec<&str> = servers().map(|host| host.endpoint.as_str()).collect();
    endpoints.dedup();
    if endpoints.len() > 1 {
        // Do not print the value, because it may contain a password.
        found.push("`datastore_endpoint` must be equal on all servers".to_owned());
    }
    found
}

fn refused(findings: &[String]) -> Failure {
    Failure::new(ExitCode::BadInput, findings.join("\n"))
        .hint("nothing was changed; `config` is documented in docs/k3s.md")
}

/// Validates each host's settings and reports all problems at once.
fn check(hosts: &[Host]) -> Result<(), Failure> {
    let mut findings: Vec<String> = Vec::new();
    for host in hosts {
        let own = flags::check(host.role, &host.config);
        findings.extend(own.into_iter().map(|finding| format!("{}: {finding}", host.name)));
    }
    let servers = || hosts.iter().filter(|host| host.role == Role::Server);
    let mut endpoints: Vec<&str> = servers().map(|host| host.endpoint.as_str()).collect();
    endpoints.sort_unstable();
    endpoints.dedup();
    findings.extend(endpoints.iter().filter_map(|endpoint| endpoint_problem(endpoint)));
    if findings.is_empty() { Ok(()) } else { Err(refused(&findings)) }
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

    fn host(name: &str, config: &Json, endpoint: &str) -> Host {
        Host {
            name: name.to_owned(),
            role: Role::Server,
            config: config.as_object().unwrap().clone(),
            secret: false,
            endpoint: endpoint.to_owned(),
            architecture: "x86_64".to_owned(),
            said: Said::default(),
            datastore: Json::Null,
            installed: BTreeMap::new(),
            new_settings: Vec::new(),
            supervisor: None,
        }
    }

    #[test]
    fn all_that_is_wrong_is_said_at_once_and_no_password_with_it() {
        let hosts = [
            host("s1", &json!({ "cluster-init": true }), "mysql://u:hunter2@tcp(db)/k"),
            host("s2", &json!({ "service-cidr": "10.9.0.0/16" }), "etcd"),
        ];
        let different = differences(&hosts).join("\n");
        for expected in ["`service-cidr` must be equal", "`datastore_endpoint` must be equal"] {
            assert!(different.contains(expected), "{expected}: {different}");
        }
        assert!(!different.contains("hunter2"));
        let failure = check(&hosts).unwrap_err();
        assert_eq!(failure.code, ExitCode::BadInput);
        for expected in ["s1: `cluster-init` cannot be set", "must be like postgres://"] {
            assert!(failure.message.contains(expected), "{expected}: {}", failure.message);
        }
        assert!(!failure.message.contains("hunter2"));
        let alike = [host("s1", &json!({}), ""), host("s2", &json!({}), "")];
        assert!(check(&alike).is_ok() && differences(&alike).is_empty());
    }

    #[test]
    fn playbooks_that_are_only_for_the_embedded_node_are_refused() {
        let library = Library::built_in();
        let of = |name| playbook(&library, Distribution::K3s, name);
        assert_eq!(of("site.yml").unwrap().file.name, "playbooks/k3s/site.yml");
        assert_eq!(of("reset.yml").unwrap().file.name, "playbooks/k3s/reset.yml");
        assert_eq!(of("remove-node.yml").unwrap().file.name, "playbooks/k3s/remove-node.yml");
        assert!(of("no-such.yml").is_err());
        let embedded = playbook(&library, Distribution::Embedded, "site.yml").unwrap();
        assert_eq!(embedded.file.name, "playbooks/site.yml");

        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("site.yml"), "[]").unwrap();
        let own = Library::new(Some(dir.path()), dir.path()).of_ones_own();
        let found = playbook(&own, Distribution::K3s, "site.yml").unwrap();
        assert_eq!((found.file.text.as_str(), found.replaces), ("[]", false));
    }
}
