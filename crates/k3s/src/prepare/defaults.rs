//! Completes the inventory with the agents' token, the encryption of Secrets and the S3 folder.

use k3sup_rs_cluster::rolling::skew::Version;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::{Preparation, RunHost, RunState};
use k3sup_rs_protocol::k3s::installed::{AgentToken, ClusterChoices};
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_template::{Var, Vars};
use serde_json::json;

use super::{K3sHostSettings, value};

const ENCRYPTION: &str = "secrets-encryption";

/// The first series in which every release can save its keys to a datastore that lacks them. On an
/// older one, a restore onto empty hosts would leave keys that no later snapshot has.
const SAVES_KEYS: (u64, u64) = (1, 29);

fn choices(run: &dyn RunState) -> Option<ClusterChoices<'_>> {
    let mut servers = run.hosts();
    servers.retain(|host| host.role == Some(Role::Server));
    let facts: Vec<_> = servers.iter().filter_map(|host| host.facts).collect();
    // `render` prepares an agent without the servers.
    (servers.is_empty() || !facts.is_empty())
        .then(|| ClusterChoices::of(facts.into_iter().flat_map(|it| &it.k3s)))
}

/// Sets `secrets-encryption` on the servers of a cluster that is new or has it. `planned` has the
/// releases that the run installs.
pub(super) fn encrypt_secrets(
    run: &dyn RunState,
    hosts: &mut [K3sHostSettings],
    planned: &[Version],
) {
    let can_save_keys = planned.iter().all(|it| it.major_minor() >= SAVES_KEYS);
    let is_wanted =
        choices(run).is_some_and(|it| it.encrypts_secrets() || (it.is_new() && can_save_keys));
    for host in hosts.iter_mut().filter(|host| is_wanted && host.role == Role::Server) {
        host.config.entry(ENCRYPTION).or_insert(true.into());
    }
}

/// Sets `k3s_s3_folder` if the servers upload snapshots already.
pub(super) fn keep_s3_folder(run: &dyn RunState, preparation: &mut Preparation) {
    let Some(folder) = choices(run).and_then(|it| it.s3_folder()) else { return };
    for host in &mut preparation.hosts {
        host.vars.insert("k3s_s3_folder".to_owned(), Var::data(folder.into(), false));
    }
}

/// Sets `agent_token` on the hosts that lack it, unless the agents share the servers' token.
pub(super) fn set_agent_token(
    run: &dyn RunState,
    preparation: &mut Preparation,
) -> Result<(), Failure> {
    let hosts = run.hosts_with_vars();
    let text = |vars: &Vars, expression: &str| {
        let expression = format!("{expression} | default('') | string");
        let (value, _) = value(run.engine(), vars, &expression).ok()?;
        value.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
    };
    let on_a_server = |expression: &str| {
        let mut servers = hosts.iter().filter(|(host, _)| host.role == Some(Role::Server));
        servers.find_map(|(_, vars)| text(vars, expression))
    };
    let mut lacking: Vec<_> =
        hosts.iter().filter(|it| text(&it.1, "agent_token").is_none()).collect();
    let is_agent = |it: &&(RunHost<'_>, Vars)| it.0.role == Some(Role::Agent);
    // K3s prefers the file (`pkg/cli/server/server.go`).
    let token = if on_a_server("(k3s_env | default({})).K3S_AGENT_TOKEN_FILE").is_some() {
        if lacking.iter().any(is_agent) {
            let message = "the agents cannot get the token in `k3s_env`'s K3S_AGENT_TOKEN_FILE";
            return Err(Failure::new(ExitCode::BadInput, message)
                .hint("set the variable `agent_token` instead; nothing was changed"));
        }
        return Ok(());
    } else if let Some(token) = on_a_server("agent_token")
        .or_else(|| on_a_server("(k3s_env | default({})).K3S_AGENT_TOKEN"))
    {
        lacking.retain(is_agent);
        Var::data(token.into(), true)
    } else {
        match choices(run).map_or(AgentToken::Shared, |it| it.agent_token()) {
            AgentToken::Shared => return Ok(()),
            AgentToken::Kept(token) => Var::data(token.into(), true),
            AgentToken::Derived => {
                preparation.derives_agent_token = true;
                Var::Template(json!("{{ k3sup_default_agent_token | k3sup.token_secret }}"))
            }
        }
    };
    for host in &mut preparation.hosts {
        if lacking.iter().any(|it| it.0.name == host.name) {
            host.vars.insert("agent_token".to_owned(), token.clone());
            let is_derived = Var::Plain(preparation.derives_agent_token.into());
            host.vars.insert("k3s_derives_agent_token".to_owned(), is_derived);
        }
    }
    Ok(())
}
