//! The functions through which the built-in playbooks read cluster variables that have a default.
//!
//! The defaults are not variables, so `is defined` still tells what the user has set.

use k3sup_rs_cluster::decisions::timeouts;
use k3sup_rs_protocol::layout::Distribution;
use minijinja::value::Value;
use minijinja::{Environment, Error};

use super::super::json::from_json;
use super::super::scope::current_scope;
use super::{attribute_of, invalid, text_of};

/// The share of the agents that restart at once if the run has not planned a number.
const AGENT_BATCH: &str = "25%";

pub(super) fn register(env: &mut Environment<'static>) {
    env.add_function("k3sup_setting", setting);
    env.add_function("k3sup_timeout", timeout);
    env.add_function("k3sup_agent_batch", agent_batch);
}

/// Returns the variable at `path`, of the current host or in `host_vars`, or else its default.
fn setting(path: &str, host_vars: Option<Value>) -> Result<Value, Error> {
    let vars = host_vars.map_or_else(current_vars, Ok)?;
    let default = current_scope()?
        .vars
        .default_of(path, distribution(&vars))
        .ok_or_else(|| invalid(format!("`{path}` is not a cluster variable with a default")))?;
    Ok(find(&vars, path).unwrap_or_else(|| from_json(&default)))
}

/// Returns the seconds that `step` may take on the current host.
fn timeout(step: &str) -> Result<u64, Error> {
    let vars = current_vars()?;
    let seconds = |path: &str| {
        let parse = |value: Value| {
            let number = text_of(&value)?.parse::<u64>();
            number.map_err(|_| invalid(format!("`{path}` must be a number of seconds")))
        };
        find(&vars, path).map(parse).transpose()
    };
    let timeout = match distribution(&vars) {
        Distribution::K3s => timeouts::k3s(step, seconds("k3s_start_timeout")?),
        Distribution::Embedded => timeouts::built_in(
            step,
            seconds("kubernetes_node.start_timeout")?
                .map(|default| {
                    Ok::<_, Error>(seconds("kubernetes_start_timeout")?.unwrap_or(default))
                })
                .transpose()?,
            seconds("upgrade_timeout")?,
        ),
    };
    timeout.ok_or_else(|| invalid(format!("`{step}` is not a step with a timeout")))
}

fn agent_batch() -> Result<Value, Error> {
    Ok(find(&current_vars()?, "k3sup_rollout.batch").unwrap_or_else(|| AGENT_BATCH.into()))
}

fn current_vars() -> Result<Value, Error> {
    current_scope().map(Value::from_object)
}

fn find(vars: &Value, path: &str) -> Option<Value> {
    Some(attribute_of(vars, path)).filter(|value| !value.is_undefined())
}

fn distribution(vars: &Value) -> Distribution {
    match attribute_of(vars, "distribution").as_str() {
        Some("k3s") => Distribution::K3s,
        _ => Distribution::Embedded,
    }
}
