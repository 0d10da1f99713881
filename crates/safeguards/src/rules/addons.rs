//! Refuses a new entry of `disable` with which K3s would delete data.
//!
//! An entry can name any file or directory in `server/manifests`. K3s then deletes all objects of those files, and the
//! files themselves (`pkg/deploy/controller.go`). It describes each file in an Addon.

use std::path::Path;

use k3sup_rs_cluster::k3s::PACKAGED_COMPONENTS;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_kube::manifests::PROTECTED_KINDS;
use serde_json::Value as Json;

use super::{Intent, Observation, Verdict};

const ADDONS: &str = "/apis/k3s.cattle.io/v1/namespaces/kube-system/addons";

/// Fails if a new entry of `disable` covers a manifest with data.
pub(super) fn have_no_data(intent: &Intent, observation: &Observation<'_, '_>) -> Verdict {
    let disabled = intent.newly_listed();
    if disabled.is_empty() || !observation.is_k3s() || intent.is_partial || intent.is_new {
        return Ok(Vec::new());
    }
    // The run may be the repair of the API, which the packaged components must not hold up. They have no data.
    if observation.lacks_api() {
        let message = "K3s deletes all objects of the manifests in `disable`, and no API server lists those manifests";
        let postpone = Remedy::manual("remove the new entries")
            .then_again()
            .then(Remedy::manual("add them once `k3sup-rs doctor` checks the workloads"));
        let problem = Problem::new(message, postpone)
            .or(Remedy::again_with("--keep-changes").to("disable them without that check"));
        let may_have_data = disabled.iter().any(|name| !is_packaged(name));
        return Ok(Vec::from_iter(may_have_data.then(|| problem.nothing_changed())));
    }
    // K3s defines that kind before it deploys anything.
    let losses: Vec<_> =
        observation.objects(ADDONS)?.iter().filter_map(|addon| loss(addon, &disabled)).collect();
    if losses.is_empty() {
        return Ok(Vec::new());
    }
    let message = format!(
        "with the new entries of `disable`, K3s would delete manifests and all their objects\n{}",
        losses.join("\n")
    );
    let skip = Remedy::manual("remove those entries")
        .then(Remedy::manual("on each server, create an empty file with the manifest's name and the further suffix `.skip`"))
        .to("keep the objects, but stop K3s from applying them");
    let accept = Remedy::again_with("--keep-changes").to("delete them with their data");
    Ok(vec![Problem::new(message, skip).or(accept).nothing_changed()])
}

/// An empty name is a separator in the value of `disable`.
fn is_packaged(name: &str) -> bool {
    name.is_empty() || PACKAGED_COMPONENTS.contains(&name)
}

/// Describes the data of `addon`, if `disabled` covers it.
fn loss(addon: &Json, disabled: &[String]) -> Option<String> {
    let source = addon.pointer("/spec/source")?.as_str()?;
    let file = Path::new(source.split_once("/server/manifests/")?.1);
    let covers = |name: &String| {
        file.file_stem().is_some_and(|it| it == name.as_str())
            || file.parent().is_some_and(|it| it.starts_with(name))
    };
    let name = disabled.iter().filter(|it| !it.is_empty()).find(|it| covers(it))?;
    let kinds = addon.pointer("/metadata/annotations/addon.k3s.cattle.io~1gvks")?.as_str()?;
    let mut kinds = kinds.split(';').filter_map(|it| Some(it.split_once("Kind=")?.1));
    // A chart is uninstalled with its claims. Traefik has a check of its own.
    let kind = kinds
        .find(|it| PROTECTED_KINDS.contains(it) || (*it == "HelmChart" && name != "traefik"))?;
    Some(format!("{name}: {source} has a {kind}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_disabled_manifest_with_data_is_a_loss() {
        for (name, file, kind, expected) in [
            ("notes", "notes.yaml", "PersistentVolumeClaim", true),
            ("apps", "apps/blog/db.yaml", "Namespace", true),
            ("notes", "notes.yaml", "HelmChart", true),
            ("notes", "notes.yaml", "Deployment", false),
            ("note", "notes.yaml", "Namespace", false),
            ("", "notes.yaml", "Namespace", false),
            ("traefik", "traefik.yaml", "HelmChart", false),
        ] {
            let kinds = format!("/v1, Kind=Service;/v1, Kind={kind}");
            let addon = json!({
                "metadata": { "annotations": { "addon.k3s.cattle.io/gvks": kinds } },
                "spec": { "source": format!("/var/lib/rancher/k3s/server/manifests/{file}") },
            });
            assert_eq!(
                loss(&addon, &[name.to_owned()]).is_some(),
                expected,
                "{name} {file} {kind}"
            );
        }
    }
}
