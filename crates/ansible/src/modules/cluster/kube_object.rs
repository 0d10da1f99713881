//! The `kube_object` module: stores or deletes the object at a path of the Kubernetes API.

use k3sup_rs_protocol::{ApiAction, ApiAnswer, ApiBody, ApiQuery};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::kube_api::Api;
use crate::modules::types::{
    HostState, ModuleInput, ModulePlan, ModuleSpec, PlanError, module_spec, no_reads,
};

pub(crate) static KUBE_OBJECT: ModuleSpec = module_spec(
    "kube_object",
    &["path", "state", "definition"],
    &["path", "state"],
    no_reads,
    plan,
);

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Present,
    Absent,
}

#[derive(Deserialize)]
struct Args {
    /// The path of an object or, to delete several, of a collection with a selector.
    path: String,
    state: State,
    definition: Option<Map<String, Json>>,
}

fn plan(input: &ModuleInput, host_state: &HostState) -> Result<ModulePlan, PlanError> {
    let Args { path, state, definition } = input.decode()?;
    let api = Api::of(input, host_state)?;
    let response = api.ask(ApiQuery::Get(path.clone()), |answer| match answer {
        ApiAnswer::Response(response) => Some(response),
        _ => None,
    })?;
    let current: Option<Json> = match response {
        Ok(body) => serde_json::from_str(&body.0).ok(),
        Err(error) if error.is("NotFound") => None,
        // The object may differ. Unlike this read, the change outlasts the election that follows the
        // removal of a server, and it reports any other error.
        Err(_) if !input.check => Some(Json::Null),
        Err(error) => return Err(PlanError::failed(format!("cannot read {path}: {error}"))),
    };
    let mut plan = ModulePlan::default();
    match (state, definition) {
        (State::Absent, _) => {
            let is_empty_list = |object: &Json| {
                object.get("items").and_then(Json::as_array).is_some_and(Vec::is_empty)
            };
            if current.is_some_and(|object| !is_empty_list(&object)) {
                let reason = format!("{path} exists");
                plan.change(api.change(ApiAction::Delete(path)), reason);
            }
        }
        (State::Present, None) => {
            return Err(PlanError::failed("`state: present` needs `definition`"));
        }
        (State::Present, Some(definition)) => {
            // The API server adds to the metadata.
            let is_current = |current: &Json| {
                definition
                    .iter()
                    .all(|(key, value)| key == "metadata" || current.get(key) == Some(value))
            };
            if !current.as_ref().is_some_and(is_current) {
                let reason =
                    format!("{path} {}", if current.is_some() { "differs" } else { "is missing" });
                let object = ApiBody(Json::Object(definition).to_string());
                plan.change(api.change(ApiAction::Put { path, object }), reason);
            }
        }
    }
    Ok(plan)
}
