//! The `token` module: sets the token of a K3s cluster.

use k3sup_rs_cluster::k3s::token::{check_new, short_hash};
use k3sup_rs_core::pki::Token;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::layout::K3sNode;
use k3sup_rs_protocol::{Change, Read, ReadResult, SecretText};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::args::{k3s_node, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, unexpected_response,
};

pub(crate) static TOKEN: ModuleSpec =
    module_spec("token", &["value", "data_dir", "supervisor"], &["value"], observe, plan);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Args {
    value: Secret,
    data_dir: String,
    supervisor: String,
    /// The K3s node, if the host runs K3s. The runner sets this field.
    k3s: Option<K3sNode>,
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    let is_server = k3s_node(args).is_some_and(|node| node.is_server);
    let data_dir = text(args, &["data_dir"]).filter(|_| is_server);
    data_dir.map(token_hash_read).into_iter().collect()
}

fn token_hash_read(data_dir: &str) -> Read {
    Read::K3sTokenHash { data_dir: data_dir.to_owned() }
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    if !args.k3s.is_some_and(|node| node.is_server) {
        return Err(PlanError::failed("`token` must run on a K3s server"));
    }
    let invalid_token = |reason: &str| PlanError::failed(format!("invalid new token: {reason}"));
    let token =
        Token::parse(args.value.expose()).map_err(|error| invalid_token(&error.to_string()))?;
    check_new(&token).map_err(invalid_token)?;
    let mut plan = ModulePlan::default();
    match host_state.get(&token_hash_read(&args.data_dir))? {
        ReadResult::Text(hash) if *hash == short_hash(&token.password) => {}
        ReadResult::Text(_) => plan.change(
            Change::RotateK3sToken {
                data_dir: args.data_dir,
                supervisor: args.supervisor,
                token: SecretText(token.password),
            },
            "the cluster has a different token",
        ),
        other => return Err(unexpected_response(other)),
    }
    Ok(plan)
}
