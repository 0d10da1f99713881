//! The `ready` module: waits until the host's node reports that it is ready to serve.
//!
//! `supervisor` is the `address:port` of the node's supervisor API, or of an agent's health
//! endpoint.

use k3sup_rs_protocol::Read;
use k3sup_rs_protocol::layout::K3sNode;
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::modules::args::{k3s_node, text};
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, Wait, WaitCondition, module_spec,
};

const TIMEOUT_SECONDS_DEFAULT: u64 = 300;

pub(crate) static READY: ModuleSpec = module_spec(
    "ready",
    &["data_dir", "supervisor", "timeout", "fail_on_crash"],
    &[],
    observe,
    plan,
);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Args {
    data_dir: String,
    supervisor: String,
    timeout: Option<u64>,
    fail_on_crash: Option<bool>,
    /// The K3s node, if the host runs K3s. The runner sets this field.
    k3s: Option<K3sNode>,
}

fn observe(args: &Map<String, Json>) -> Vec<Read> {
    match (text(args, &["data_dir"]), text(args, &["supervisor"])) {
        (Some(data_dir), Some(supervisor)) => {
            vec![ready_read(data_dir, supervisor, k3s_node(args).as_ref(), 0)]
        }
        _ => Vec::new(),
    }
}

/// Returns the readiness read. With a non-zero `timeout_ms` the wait happens on the host.
/// With 0 the read returns the current state at once.
fn ready_read(data_dir: &str, supervisor: &str, k3s: Option<&K3sNode>, timeout_ms: u64) -> Read {
    if let Some(node) = k3s {
        return Read::K3sReady { node: node.clone(), timeout_ms };
    }
    Read::Ready { data_dir: data_dir.to_owned(), supervisor: supervisor.to_owned(), timeout_ms }
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let args: Args = input.decode()?;
    let mut plan = ModulePlan::default();
    let readiness_read =
        |timeout_ms| ready_read(&args.data_dir, &args.supervisor, args.k3s.as_ref(), timeout_ms);
    let immediate_read = readiness_read(0);
    let is_ready = WaitCondition::Ready.check(host_state.get(&immediate_read)?).is_ok();
    plan.set_result("ready", is_ready);
    if !is_ready {
        // The runner watches for crashes while it waits.
        plan.set_result("fail_on_crash", args.fail_on_crash.unwrap_or(false));
        let timeout_ms = args.timeout.unwrap_or(TIMEOUT_SECONDS_DEFAULT) * 1000;
        let description = format!("the node at {} to be ready", args.supervisor);
        plan.wait = Some(Wait::new(
            description,
            readiness_read(timeout_ms),
            WaitCondition::Ready,
            timeout_ms,
            0,
        ));
    }
    Ok(plan)
}
