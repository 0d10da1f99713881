//! Checks the conditions that must hold before a node is disrupted: those that the inventory lists,
//! and the health of Longhorn and Ceph. Whatever cannot be read is a problem.

mod ceph;
mod listed;
pub(crate) mod longhorn;

use k3sup_rs_core::problem::{Check, Problem};
use k3sup_rs_protocol::{ApiError, ConditionRequest, ConditionState};
use serde_json::Value as Json;

use self::longhorn::Longhorn;
use crate::discovery::{Discovery, group_path};
use crate::node_metadata::node_path;
use crate::objects::Node;
use crate::{Client, maintenance};

/// Returns the state of each condition that applies to the cluster. Returns `None` if one does not
/// hold, but the request's node is out of service already, and may be the cause.
pub async fn check_conditions(
    client: &Client,
    request: &ConditionRequest,
) -> Result<Option<Vec<ConditionState>>, ApiError> {
    let mut states = Vec::new();
    if let Some(path) = group_path(client, longhorn::GROUP).await?
        && let Some(storage) = Longhorn::read(client, &path).await.transpose()
    {
        let problems = storage.map(|it| it.problems(request));
        states.push(state("longhorn", "Longhorn's volumes are healthy".to_owned(), problems));
    }
    if let Some(path) = group_path(client, ceph::GROUP).await? {
        let clusters = client.list_if_served::<Json>(&format!("{path}/cephclusters")).await;
        if let Some(problems) = clusters.map(|it| ceph::problems(&it, request)).transpose() {
            states.push(state("ceph", "Ceph is healthy".to_owned(), problems));
        }
    }
    let mut discovery = Discovery::new(client);
    for condition in &request.listed {
        let problems = listed::problems(client, &mut discovery, condition).await;
        states.push(state(&condition.kind, listed::describe(condition), problems));
    }
    let is_unmet = states.iter().any(|it| !it.problems.is_empty());
    match request.node.as_deref() {
        Some(node) if is_unmet && is_out_of_service(client, node).await? => Ok(None),
        _ => Ok(Some(states)),
    }
}

/// Returns a reason why a condition does not hold, which `maintenance_ignore` lists as `name`.
fn unmet(name: &str, message: String) -> Problem {
    Problem::failure(Check::Workloads, name, message)
}

fn state(
    name: &str,
    description: String,
    problems: Result<Vec<Problem>, ApiError>,
) -> ConditionState {
    let problems = problems.unwrap_or_else(|error| {
        let problem = unmet(name, format!("cannot check that {description}: {error}"));
        // The API server answers an invalid selector like this.
        vec![if error.is("BadRequest") { problem } else { problem.transient() }]
    });
    ConditionState { name: name.to_owned(), description, problems }
}

/// Returns whether the node `name` is down, or still drained by a run that was killed. Its storage
/// then recovers only after its maintenance.
async fn is_out_of_service(client: &Client, name: &str) -> Result<bool, ApiError> {
    let Some(node) = client.find::<Node>(&node_path(name)).await? else { return Ok(false) };
    Ok(node.problem().is_some() || (node.spec.unschedulable && maintenance::has_record(&node)))
}
