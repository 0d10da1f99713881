//! Restarts the agents after new settings of the servers that an agent fetches only when it starts.
//!
//! The servers record a setting as applied only once all hosts are done, so the run after a killed one
//! restarts the agents too.

use std::sync::Arc;

use k3sup_rs_cluster::change_plan::{ChangePlan, SettingChange, list};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::k3s::flags::{self, AgentSetting};
use k3sup_rs_protocol::layout::{Distribution, Role};
use k3sup_rs_template::Var;

use super::Envelope;
use crate::Run;

/// The agents for which the playbook requests a restart.
const VARIABLE: &str = "k3sup_outdated_agents";

/// Returns the name and the description of the setting, if agents must restart for `change`.
fn for_agents(change: &SettingChange, distribution: Distribution) -> Option<(&str, AgentSetting)> {
    let name = change.name.strip_prefix("config.")?;
    let setting = flags::find(name)?.for_agents?;
    let [before, after] =
        [&change.before, &change.after].map(|it| it.as_deref().unwrap_or(setting.default));
    let is_external = setting.external.is_some_and(|it| it == before || it == after);
    let applies = setting.distribution.is_none_or(|it| it == distribution);
    (applies && before != after && !is_external).then_some((name, setting))
}

/// Adds the working agents to the nodes that `plan` restarts, if its settings require that.
///
/// # Errors
/// Refuses a setting for which no order of the restarts avoids an interruption, unless the user accepts it.
pub(super) fn plan_restarts(
    run: &mut Run<'_>,
    envelope: &Envelope,
    plan: &mut ChangePlan,
) -> Result<(), Failure> {
    let servers = || run.fleet.hosts.iter().filter(|host| host.role == Some(Role::Server));
    let changes = plan.settings.iter().filter(|change| {
        change.hosts.is_empty() || servers().any(|server| change.hosts.contains(&server.name))
    });
    let settings: Vec<_> =
        changes.filter_map(|it| for_agents(it, run.fleet.distribution)).collect();
    let (Some((first, _)), true) = (settings.first(), run.context.options.tags.is_empty()) else {
        return Ok(());
    };
    let agents = run.fleet.hosts.iter().filter(|host| host.role == Some(Role::Agent));
    let (mut agents, excluded): (Vec<String>, Vec<String>) =
        agents.map(|host| host.name.clone()).partition(|name| run.limit.contains(name));
    agents.retain(|name| run.cluster.is_ready(name));
    let affected = [agents.as_slice(), &excluded].concat();
    let interruption = settings.iter().find_map(|(name, it)| Some((name, it.interruption?)));
    if let Some((name, effect)) = interruption.filter(|_| !affected.is_empty())
        && plan.nodes.contains_key("restart")
        && !envelope.keeps_changes
    {
        let message = format!(
            "these agents keep the old `{name}` until they restart after the servers: {}. Meanwhile, {effect}",
            list(&affected)
        );
        let remedy = Remedy::again_with("--keep-changes").to("accept that interruption");
        return Err(Problem::new(message, remedy).nothing_changed().into());
    }
    if !excluded.is_empty() && plan.nodes.contains_key("restart") {
        run.context.warn(format!(
            "the agents outside --limit keep the old `{first}`; run `k3sup-rs restart --limit {}` afterwards",
            excluded.join(",")
        ));
    }
    for agent in &agents {
        let restarting = plan.nodes.entry("restart").or_default();
        restarting.extend((!restarting.contains(agent)).then(|| agent.clone()));
    }
    Arc::make_mut(&mut run.special_vars).insert(VARIABLE.to_owned(), Var::Plain(agents.into()));
    Ok(())
}
