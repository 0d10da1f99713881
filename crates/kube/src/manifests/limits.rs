//! Finds a limit that is too low for any container, because it lacks its unit or has `m` for `M`. The API
//! accepts it, and the kubelet may evict a pod for it only after the rollout has succeeded.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_protocol::ApiError;
use serde_json::Value as Json;

use super::consequences::{Changes, Consequence, Edit};
use super::items;
use super::normalizing::pod_pointer;
use super::references::{WORKLOADS, containers, pod_spec};
use crate::quantity;

/// One block of a file system, which a directory or the first line of a log fills.
const STORAGE_BYTES_MIN: f64 = 4096.0;

/// The resources that are counted in bytes, each with the least that a container needs.
const MINIMUMS: [(&str, f64); 2] =
    [("memory", 256.0 * 1024.0), ("ephemeral-storage", STORAGE_BYTES_MIN)];

/// The name of a limit, and its value.
type Limit = (&'static str, String);

/// Returns the effect of a limit that `edit` gives to its pods.
pub(super) fn unusable_limit(edit: &Edit<'_>) -> Option<Consequence> {
    let pointer = pod_pointer(edit.next)?;
    let [old, new] = [edit.live, edit.next].map(|it| it.pointer(pointer).map(low_limits));
    let (name, value) = new?.into_iter().find(|it| !old.iter().flatten().any(|old| old == it))?;
    Some(consequence(&format!("{name} limit `{value}`"), "its pods"))
}

/// Returns the effect of a default of the `LimitRange` of `edit`, and whether a workload would get that default.
pub(super) async fn unusable_default(
    edit: &Edit<'_>,
    changes: &Changes<'_>,
) -> Result<Option<(Consequence, bool)>, ApiError> {
    // The API server has filled in the defaults from `max`.
    let defaults = items(edit.next, "/spec/limits").iter().filter_map(|it| it.get("default"));
    let Some((name, value)) = defaults.flat_map(low_resources).next() else { return Ok(None) };
    let workloads = changes.staying(WORKLOADS, edit.desired.name.effective_namespace()).await?;
    let own_limit = format!("/resources/limits/{name}");
    let is_affected = |pod| containers(pod).any(|it| it.pointer(&own_limit).is_none());
    let affected = workloads.iter().find(|it| pod_spec(&it.object).is_some_and(is_affected));
    let pods = affected.map_or("a pod without its own limit".to_owned(), |it| {
        format!("the next pod of {}", it.name)
    });
    Ok(Some((consequence(&format!("default {name} limit `{value}`"), &pods), affected.is_some())))
}

fn consequence(limit: &str, pods: &str) -> Consequence {
    Consequence {
        effect: format!("its {limit} is in bytes, with which {pods} could not run"),
        remedy: Remedy::manual("use a unit such as `Mi`"),
    }
}

fn low_limits(pod: &Json) -> Vec<Limit> {
    let resources = containers(pod).filter_map(|it| it.pointer("/resources/limits"));
    let sizes = items(pod, "/volumes").iter().filter_map(|it| it.pointer("/emptyDir/sizeLimit"));
    let sizes = sizes.filter_map(|it| Some(("emptyDir", below(it, STORAGE_BYTES_MIN)?)));
    resources.flat_map(low_resources).chain(sizes).collect()
}

fn low_resources(limits: &Json) -> impl Iterator<Item = Limit> {
    MINIMUMS.into_iter().filter_map(|(name, least)| Some((name, below(limits.get(name)?, least)?)))
}

/// Returns `limit` as text, if it is too low. Zero means that there is no limit.
fn below(limit: &Json, least_bytes: f64) -> Option<String> {
    // The API has not converted a number in the manifest of a new namespace.
    let text = limit.as_str().map_or_else(|| limit.to_string(), str::to_owned);
    let bytes = quantity::parse(&text.as_str().into())? / 1000.0;
    (bytes > 0.0 && bytes < least_bytes).then_some(text)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_limit_in_bytes_needs_a_unit() {
        let values =
            json!([[64, 3], ["512m", 3], ["64Ki", 1], ["64Mi", 0], ["67108864", 0], ["0", 0]]);
        for (value, count) in items(&values, "").iter().map(|it| (&it[0], &it[1])) {
            let limits = json!({ "cpu": value, "memory": value, "ephemeral-storage": value });
            let pod = json!({
                "initContainers": [{ "resources": { "limits": limits } }],
                "volumes": [{ "emptyDir": { "sizeLimit": value } }],
            });
            assert_eq!(low_limits(&pod).len(), *count, "{value}");
        }
    }
}
