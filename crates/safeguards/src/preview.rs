//! Renders a template as a host would receive it, without contacting the host.
//!
//! A preview is a run that stops before its first task, so it has the variables of a real run.
//! Facts that only the host knows are assumed: no data, systemd, Debian and the inventory's
//! addresses. Variables with the same names (`-e`) override these assumptions.

pub(crate) mod config_check;
mod planned_files;
mod user_data;
pub(crate) mod validation;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::executor::block_on;
use futures::future::BoxFuture;
use k3sup_rs_cluster::safety::describe;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::network::NodeNetwork;
use k3sup_rs_inventory::{NodeSettings, can_name_node, is_named_by_hostname};
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::{Facts, Read, ReadResult};
use k3sup_rs_runner::event::{Event, EventSink};
use k3sup_rs_runner::files::library::Library;
use k3sup_rs_runner::hosts::fleet::{Fleet, FleetHost};
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_runner::variables::vars::PlayVars;
use k3sup_rs_runner::{Connector, Job, Options};
use k3sup_rs_ssh::{RemoteError, Session};
use k3sup_rs_template::{Reference, Syntax, Var, Vars};

use self::config_check::check_node_files;
use self::user_data::user_data_vars;
use crate::Run;
use crate::cluster_variables::complete_cluster_variables;
use crate::observe::ClusterRun as _;
use crate::policy::new_run;

/// The templates that do not use a node's settings, and so render even if those need its facts.
const WITHOUT_SETTINGS: [&str; 4] =
    ["k3s/k3s.service.j2", "k3s/k3s.openrc.j2", "k3s/snapshot-monitor.yaml.j2", "kube-vip.yaml.j2"];

/// The variable that holds the name of a host's node.
const NODE_NAME: &str = "k3sup_node_name";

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
/// The variable `run.stamp`, a run's start time in the names of backups, is the placeholder "0".
/// A template that mentions `node_files` gets the files that `up` would write to the host.
///
/// # Errors
/// Returns an error if the template does not exist, a variable that it needs is missing, or `up`
/// would refuse the host's settings.
pub fn preview(
    fleet: &Fleet,
    library: &Library,
    request: PreviewRequest<'_>,
) -> Result<Preview, Failure> {
    preview_with_warnings(fleet, library, request).map(|(preview, _)| preview)
}

/// Like [`preview`], but also returns warnings that name what the result may lack.
///
/// # Errors
/// See [`preview`].
pub fn preview_with_warnings(
    fleet: &Fleet,
    library: &Library,
    request: PreviewRequest<'_>,
) -> Result<(Preview, Vec<String>), Failure> {
    let job = Job {
        playbook: "site.yml",
        library: library.clone(),
        fleet: fleet.clone(),
        options: Options::default(),
        connector: &Offline,
        id: String::new(),
        stamp: "0".to_owned(),
        journal: None,
        interrupted: Arc::default(),
    };
    let mut warnings = Warnings::default();
    let preview = render_preview(&mut new_run(job, &mut warnings)?, request)?;
    Ok((preview, warnings.0))
}

fn render_preview(run: &mut Run<'_>, request: PreviewRequest<'_>) -> Result<Preview, Failure> {
    let template = run.context.library.template(request.template).map_err(bad_input)?;
    let not_found = || bad_input(format!("{} is not in the inventory", request.host));
    let index =
        run.hosts.iter().position(|host| host.name() == request.host).ok_or_else(not_found)?;
    let is_openrc = request.template.ends_with(".openrc.j2");
    assume_facts(run, request.host, if is_openrc { "openrc" } else { "systemd" });
    let references = Reference::in_template(&template.file.text, Syntax::default());
    let is_user_data = references.iter().any(|it| it.is_to(&[user_data::NODE_FILES]));
    if !WITHOUT_SETTINGS.contains(&request.template) {
        prepare_only(run, index)?;
    }
    run.cluster.plan_bootstrap(&run.hosts).map_err(|findings| {
        let lines: Vec<String> = findings.iter().map(describe).collect();
        bad_input(lines.join("\n"))
    })?;
    if references.iter().any(|it| matches!(it, Reference::Variable(name, _) if name == NODE_NAME)) {
        omit_unknown_node_name(run, index, is_user_data);
    }
    let host = run.hosts.get(index).ok_or_else(not_found)?;
    if is_user_data || host.fleet.role == Some(Role::LoadBalancer) {
        warn_about_unknown_addresses(run);
    }
    let mut vars = preview_vars(run, host, request.vars);
    if is_user_data {
        vars.push(user_data_vars(run, host, &vars, request.secrets)?);
    }
    let rendered = planned_files::render_template(&run.context.engine, &template, &vars)
        .map_err(|error| bad_input(error.message))?;
    if ["server.yaml.j2", "agent.yaml.j2"].iter().any(|name| request.template.ends_with(name))
        && let Some(location) = run.cluster.locations.get(host.name())
    {
        check_node_files(
            run,
            host,
            &[(location.layout.config_file.clone(), rendered.text.clone())].into(),
        )?;
    }
    // User data leaves out whole files, because a masked value would be used as it is.
    let is_masked = rendered.secret && !request.secrets && !is_user_data;
    let text = if is_masked { run.context.masker.mask(&rendered.text) } else { rendered.text };
    Ok(Preview { text, origin: template.origin })
}

fn preview_vars(run: &Run<'_>, host: &HostRun, more: BTreeMap<String, Var>) -> Vars {
    run.scope(&PlayVars::default()).host(host).with(more)
}

/// Gives every host assumed facts, with `manager` as its service manager. A host name that the user
/// supplies is that of `subject`.
pub(crate) fn assume_facts(run: &mut Run<'_>, subject: &str, manager: &str) {
    for host in &mut run.hosts {
        let mut facts = assumed_facts(&host.fleet, manager);
        if host.name() == subject
            && let Some(hostname) = given_hostname(&host.fleet.vars)
        {
            facts.hostname = hostname;
        }
        host.record_observation(Read::Facts, Ok(ReadResult::Facts(Box::new(facts))));
    }
    run.cluster.locate_nodes(&run.context.engine, &run.fleet, &run.hosts);
}

/// Validates and prepares the settings of one host. Those of the others may need their facts.
fn prepare_only(run: &mut Run<'_>, index: usize) -> Result<(), Failure> {
    let mut others = std::mem::take(&mut run.hosts);
    run.hosts.push(others.remove(index));
    let result =
        complete_cluster_variables(run).and_then(|()| block_on(run.prepare_distribution()));
    others.splice(index..index, run.hosts.drain(..));
    run.hosts = others;
    result
}

/// Clears the name of a node that gets the machine's host name, which only the machine knows. User
/// data sets the host name instead, if the inventory's name is suitable.
fn omit_unknown_node_name(run: &mut Run<'_>, index: usize, is_user_data: bool) {
    let Some(host) = run.hosts.get(index) else { return };
    let (name, vars) = (host.name(), &host.fleet.vars);
    let is_known = !is_named_by_hostname(name, vars)
        || given_hostname(vars).is_some()
        || (is_user_data && can_name_node(name));
    if !is_known
        && let Some(node) = run.cluster.locations.get_mut(name).and_then(|it| it.k3s.as_mut())
    {
        node.name.clear();
        run.context.warn(format!(
            "{name}: `node-name` is left out, because the node gets the machine's host name; to \
             supply that, pass `-e ansible_hostname=NAME`"
        ));
    }
}

fn given_hostname(vars: &Vars) -> Option<String> {
    let settings = NodeSettings::of(vars);
    settings.ansible_nodename().or_else(|| settings.ansible_hostname())
}

/// Names the servers and load balancers whose address in the cluster depends on their facts.
fn warn_about_unknown_addresses(run: &Run<'_>) {
    for host in &run.hosts {
        let vars = preview_vars(run, host, BTreeMap::new());
        if matches!(host.fleet.role, Some(Role::Server | Role::LoadBalancer))
            && let Err(error) = NodeNetwork::configured(&run.context.engine, &vars)
        {
            run.context.warn(format!(
                "{}: its SSH address is used, because its address in the cluster is not known: {error}",
                host.name()
            ));
        }
    }
}

fn assumed_facts(host: &FleetHost, manager: &str) -> Facts {
    let address = NodeSettings::of(&host.vars).host_address(&host.name);
    let address = Some(address).filter(|text| text.parse::<std::net::IpAddr>().is_ok());
    Facts {
        hostname: host.name.clone(),
        os_id: "debian".to_owned(),
        architecture: std::env::consts::ARCH.to_owned(),
        service_manager: manager.to_owned(),
        addresses: address.iter().cloned().collect(),
        default_address: address,
        is_root: true,
        ..Facts::default()
    }
}

fn bad_input(reason: String) -> Failure {
    Failure::new(ExitCode::BadInput, reason)
}

/// The connector of a preview, which reaches no host.
pub(crate) struct Offline;

impl Connector for Offline {
    fn connect<'a>(
        &'a self,
        host: &'a FleetHost,
        _: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Box<dyn Session>, RemoteError>> {
        let message = format!("a preview does not connect to {}", host.name);
        Box::pin(std::future::ready(Err(RemoteError::Unreachable { message, hint: None })))
    }
}

/// Collects the warnings of a preview.
#[derive(Default)]
struct Warnings(Vec<String>);

impl EventSink for Warnings {
    fn event(&mut self, event: &Event) {
        if let Event::Warning { message } = event {
            self.0.push(message.clone());
        }
    }
}

#[cfg(test)]
mod tests;
