//! Renders a template as a host would receive it, without contacting the host.
//!
//! Facts that only the host knows are assumed: no data, systemd, Debian and the inventory's
//! addresses. Variables with the same names (`-e`) override these assumptions.

use std::collections::BTreeMap;
use std::sync::Arc;

use k3sup_rs_ansible::template::{Engine, Var};
use k3sup_rs_cluster::layout::Distribution;
use k3sup_rs_cluster::protocol::{Facts, Read, ReadResult};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::secret::Secret;
use serde_json::{Map, json};

use super::cluster::ClusterState;
use crate::files::library::Library;
use crate::hosts::fleet::{Fleet, FleetHost};
use crate::hosts::host::HostRun;
use crate::variables::hostvars_cache::{CowArc, HostVarsCache};
use crate::variables::mask::Masker;
use crate::variables::vars::{PlayVars, VarScope};

/// A request to preview a template.
#[derive(Clone, Debug)]
pub struct PreviewRequest<'a> {
    /// The host for which the template is rendered.
    pub host: &'a str,
    /// The template's name in the library, for example `haproxy.cfg.j2`.
    pub template: &'a str,
    /// Variables in addition to the host's own.
    pub vars: BTreeMap<String, Var>,
    /// Whether to leave secrets in the text instead of masking them.
    pub secrets: bool,
}

/// A rendered template and its origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Preview {
    /// The rendered text.
    pub text: String,
    /// `built in`, or the template's path.
    pub origin: String,
}

/// Renders a template for a host of `fleet`.
///
/// The variable `run.stamp`, a run's start time in the names of backups, is the placeholder "0"
/// because there is no run. Variables are built as for a built-in playbook (`is_user_defined` is
/// `false`).
///
/// # Errors
/// Returns an error if the template does not exist or a variable that it needs is missing.
pub fn preview(
    fleet: &Fleet,
    library: &Library,
    request: PreviewRequest<'_>,
) -> Result<Preview, Failure> {
    let bad_input = |reason: String| Failure::new(ExitCode::BadInput, reason);
    let template_file = library.template(request.template).map_err(bad_input)?;
    let engine = super::engine(library);
    let manager = if request.template.ends_with(".openrc.j2") { "openrc" } else { "systemd" };
    let assumed = |host| assumed_host(&engine, host, manager);
    let hosts: Vec<HostRun> = fleet.hosts.iter().map(assumed).collect();
    let mut cluster = ClusterState::new(&fleet.cluster_name, &fleet.token)
        .map_err(|error| bad_input(format!("invalid token: {error}")))?;
    cluster.locate_nodes(&engine, fleet, &hosts);
    cluster.plan_bootstrap(&hosts).map_err(|findings| {
        let lines: Vec<String> = findings.iter().map(ToString::to_string).collect();
        bad_input(lines.join("\n"))
    })?;
    let host = hosts.iter().find(|host| host.name() == request.host);
    let host =
        host.ok_or_else(|| bad_input(format!("{} is not in the inventory", request.host)))?;
    let run = BTreeMap::from([("run".to_owned(), Var::Plain(json!({ "stamp": "0" })))]);
    let (fleet, cluster) = (CowArc::new(fleet.clone()), CowArc::new(cluster));
    let (host_vars, others) = HostVarsCache::default().current(&fleet, &hosts, &cluster, false);
    let scope = VarScope {
        hosts: host_vars,
        others,
        play: &PlayVars::default(),
        run: Arc::new(run),
        extra: Arc::clone(&fleet.extra),
    };
    let vars = scope.task(host, &Map::new(), request.vars);
    let rendered = engine.render(&template_file.file.text, &vars).map_err(|error| {
        let line = error.line.map(|line| format!(":{line}")).unwrap_or_default();
        bad_input(format!("{}{line}: {error}", template_file.file.name))
    })?;
    let text = if rendered.secret && !request.secrets {
        masker(&fleet, cluster.secret()).mask(&rendered.text)
    } else {
        rendered.text
    };
    Ok(Preview { text, origin: template_file.origin })
}

fn masker(fleet: &Fleet, token: &Secret) -> Masker {
    let mut masker = Masker::default();
    masker.add_secret(token);
    let vars = fleet.hosts.iter().flat_map(|host| host.vars.iter().map(|(_, var)| var));
    for var in vars.chain(fleet.extra.values()) {
        if let Var::Secret(secret) = var {
            masker.add_secret(secret);
        }
    }
    masker
}

/// Creates a host with assumed facts, whose service manager is `manager`. The host counts as a full
/// participant (`observe_only` is `false`).
fn assumed_host(engine: &Engine, host: &FleetHost, manager: &str) -> HostRun {
    let address =
        k3sup_rs_distribution::settings::configured_address(engine, &host.name, &host.vars);
    let address = Some(address).filter(|text| text.parse::<std::net::IpAddr>().is_ok());
    let facts = Facts {
        hostname: host.name.clone(),
        os_id: "debian".to_owned(),
        architecture: std::env::consts::ARCH.to_owned(),
        service_manager: manager.to_owned(),
        addresses: address.iter().cloned().collect(),
        default_address: address,
        is_root: true,
        ..Facts::default()
    };
    let mut run = HostRun::new(host.clone(), Distribution::default(), false);
    run.record_observation(Read::Facts, Ok(ReadResult::Facts(Box::new(facts))));
    run
}

#[cfg(test)]
mod tests;
