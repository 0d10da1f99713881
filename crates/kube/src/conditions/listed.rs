//! The conditions that the inventory lists.

use k3sup_rs_core::object_ref::ObjectRef;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::secret::MASK;
use k3sup_rs_core::yaml::did_you_mean;
use k3sup_rs_protocol::{ApiError, ObjectCondition};
use serde_json::Value as Json;

use super::unmet;
use crate::discovery::{Discovery, version_path};
use crate::json::{items, text};
use crate::{Client, escape};

/// Returns the objects of `entry` in words, without an article.
fn subject(entry: &ObjectCondition) -> String {
    let parts = [
        Some(entry.kind.clone()),
        entry.name.as_ref().map(|name| format!("named {name}")),
        entry.selector.as_ref().map(|selector| format!("with the labels {selector}")),
        entry.namespace.as_ref().map(|namespace| format!("in {namespace}")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

pub(super) fn describe(entry: &ObjectCondition) -> String {
    format!("each {} has `{}`", subject(entry), entry.condition)
}

pub(super) async fn problems(
    client: &Client,
    discovery: &mut Discovery<'_>,
    entry: &ObjectCondition,
) -> Result<Vec<Problem>, ApiError> {
    let ObjectCondition { api_version, kind, .. } = entry;
    let mistake =
        |problem: String| vec![unmet(kind, format!("`maintenance_conditions`: {problem}"))];
    let resources = discovery.resources(api_version).await?;
    let Some(resource) = resources.iter().find(|it| it.kind == *kind) else {
        let similar = did_you_mean(kind, resources.iter().map(|it| it.kind.as_str()));
        let hint = similar.map_or_default(|it| format!("; did you mean `{it}`?"));
        return Ok(mistake(format!("the cluster serves no kind {kind} in {api_version}{hint}")));
    };
    let namespace = entry.namespace.as_ref().filter(|_| resource.namespaced);
    let scope = namespace.map_or_default(|it| format!("/namespaces/{}", escape(it)));
    let fields = entry.name.as_ref().map(|name| format!("metadata.name={name}"));
    let path = format!(
        "{}{scope}/{}?labelSelector={}&fieldSelector={}",
        version_path(api_version),
        resource.name,
        escape(entry.selector.as_deref().unwrap_or_default()),
        escape(&fields.unwrap_or_default()),
    );
    let objects: Vec<Json> = client.list(&path).await?;
    if objects.is_empty() {
        return Ok(mistake(format!("there is no {}", subject(entry))));
    }
    // The document is large, and API servers before Kubernetes 1.24 lack it.
    let mut schemas = Json::Null;
    if objects.iter().any(|object| lacks_field(object, entry)) {
        let path = format!("/openapi/v3{}", version_path(api_version));
        schemas = client.find(&path).await?.unwrap_or_default();
    }
    let problem = |object: &Json| {
        // The items of a list need not have a kind.
        let name = ObjectRef::new(
            kind,
            text(object, "/metadata/namespace"),
            text(object, "/metadata/name"),
        );
        let message = format!("{name} {}", deviation(object, entry, &schemas)?);
        Some(unmet(&name.path(), message).about(name).transient())
    };
    Ok(objects.iter().filter_map(problem).collect())
}

fn lacks_field(object: &Json, entry: &ObjectCondition) -> bool {
    let mut parts = entry.condition.split(['=', '|']).map(str::trim);
    parts.any(|part| part.starts_with('.') && field(object, part).is_none())
}

/// Describes how `object` fails the condition of `entry`. `schemas` is the `OpenAPI` document of its API.
fn deviation(object: &Json, entry: &ObjectCondition, schemas: &Json) -> Option<String> {
    // Kubernetes omits a count of zero, such as the ready replicas of a workload that is scaled down.
    let value_at = |path: &str| {
        let zero =
            || schema_of(schemas, &entry.kind, path).filter(|it| text(it, "/type") == "integer");
        field(object, path).or_else(|| zero().map(|_| "0".to_owned()))
    };
    let (key, wanted) = entry.condition.split_once('=').unwrap_or((&entry.condition, "True"));
    let (key, wanted) = (key.trim(), wanted.trim_start_matches('=').trim());
    let found = if key.starts_with('.') {
        value_at(key).ok_or_else(|| format!("has no field `{key}`"))
    } else {
        status_of(object, key)
    };
    let found = match found {
        Ok(found) => found,
        Err(problem) => return Some(problem),
    };
    let value_of = |it: &str| if it.starts_with('.') { value_at(it) } else { Some(it.to_owned()) };
    let mut allowed = wanted.split('|').map(str::trim).filter_map(value_of);
    let shown = if entry.kind == "Secret" { MASK } else { found.as_str() };
    (!allowed.any(|it| it.eq_ignore_ascii_case(&found)))
        .then(|| format!("has `{key}={shown}`, and needs `{wanted}`"))
}

/// Returns the value at `path`, such as `.status.phase`. `\.` is a dot within a key.
fn field(object: &Json, path: &str) -> Option<String> {
    let parts = path.split("\\.").map(|it| it.replace('/', "~1").replace('.', "/"));
    match object.pointer(&parts.collect::<Vec<_>>().join("."))? {
        Json::Null => None,
        Json::String(value) => Some(value.clone()),
        other => Some(other.to_string()),
    }
}

/// Returns the schema of the field at `path` in an object of `kind`.
fn schema_of<'a>(schemas: &'a Json, kind: &str, path: &str) -> Option<&'a Json> {
    let has_kind = |schema: &&Json| {
        items(schema, "/x-kubernetes-group-version-kind").iter().any(|it| text(it, "/kind") == kind)
    };
    let root = schemas.pointer("/components/schemas")?.as_object()?.values().find(has_kind)?;
    path.split('.').skip(1).try_fold(root, |parent, key| {
        let schema = parent.get("properties")?.get(key)?;
        match schema.pointer("/allOf/0/$ref").or(schema.get("$ref")).and_then(Json::as_str) {
            Some(reference) => schemas.pointer(reference.strip_prefix('#')?),
            None => Some(schema),
        }
    })
}

/// Returns the status of the condition of the type `kind`, or the reason why there is none.
fn status_of(object: &Json, kind: &str) -> Result<String, String> {
    let all = items(object, "/status/conditions");
    let Some(condition) = all.iter().find(|it| text(it, "/type").eq_ignore_ascii_case(kind)) else {
        let types: Vec<&str> = all.iter().map(|it| text(it, "/type")).collect();
        let types = if types.is_empty() { "none".to_owned() } else { types.join(", ") };
        let hint = if kind.contains('.') { "; a field starts with a dot" } else { "" };
        return Err(format!("has no condition `{kind}` (it has {types}{hint})"));
    };
    let observed = condition.get("observedGeneration").and_then(Json::as_u64);
    let current = object.pointer("/metadata/generation").and_then(Json::as_u64);
    if observed.is_some() && observed < current {
        return Err(format!("has changed since its condition `{kind}` was set"));
    }
    Ok(text(condition, "/status").to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_condition_holds_only_if_it_can_be_read_and_has_a_wanted_value() {
        let conditions = json!([
            { "type": "Ready", "status": "True", "observedGeneration": 2 },
            { "type": "Degraded", "status": "False" },
            { "type": "Synced", "status": "True", "observedGeneration": 1 },
        ]);
        let object = json!({
            "metadata": { "generation": 2, "labels": { "a.test/role": "primary" } },
            "spec": { "instances": 3, "spares": 0 },
            "status": { "phase": "In sync", "ready": 2, "bound": true, "conditions": conditions },
        });
        let schemas = json!({ "components": { "schemas": {
            "Pool": {
                "x-kubernetes-group-version-kind": [{ "kind": "Pool" }],
                "properties": { "status": { "allOf": [{ "$ref": "#/components/schemas/Status" }] } },
            },
            "Status": { "properties": { "readySpares": { "type": "integer" } } },
        } } });
        for (condition, expected) in [
            ("Ready", ""),
            ("Degraded=false", ""),
            (".status.bound", ""),
            (".status.phase=Idle | In sync", ""),
            (".status.ready == 2", ""),
            (".status.readySpares=.spec.spares", ""),
            (".status.readySpares=0", ""),
            (".status.readySpares=.spec.instances", "has `.status.readySpares=0`"),
            (".status.redySpares=.spec.spares", "has no field `.status.redySpares`"),
            (".status.conditions.1.type=Degraded", ""),
            (r".metadata.labels.a\.test/role=primary", ""),
            ("Degraded", "has `Degraded=False`, and needs `True`"),
            (".status.ready=.spec.instances", "has `.status.ready=2`"),
            (".status.redy=.spec.instanses", "has no field `.status.redy`"),
            (".status.ready=.spec.instanses", "needs `.spec.instanses`"),
            ("Redy", "has no condition `Redy` (it has Ready, Degraded, Synced)"),
            ("status.phase=In sync", "a field starts with a dot"),
            ("Synced", "has changed since"),
        ] {
            let entry = ObjectCondition {
                kind: "Pool".to_owned(),
                condition: condition.to_owned(),
                ..ObjectCondition::default()
            };
            let found = deviation(&object, &entry, &schemas).unwrap_or_default();
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{condition}: {found}"
            );
        }
    }
}
