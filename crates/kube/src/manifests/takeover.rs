//! Recognises the objects and Helm releases that Flux or Argo CD manages.
//!
//! Flux labels what it applies, and declares each release in a `HelmRelease`. Argo CD only renders a
//! chart and applies the result, so nothing but the objects shows that it has taken over a release.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use k3sup_rs_protocol::ApiError;
use serde_json::Value as Json;

use super::{CHARTS_ORIGIN, Desired, items, text};
use crate::Client;
use crate::discovery::group_path;

const FLUX: &str = "Flux";
const ARGO_CD: &str = "Argo CD";

/// The labels and annotations with which each tool tracks its objects.
const MARKS: [(&str, &str); 3] = [
    ("/metadata/labels/helm.toolkit.fluxcd.io~1name", FLUX),
    ("/metadata/labels/kustomize.toolkit.fluxcd.io~1name", FLUX),
    ("/metadata/annotations/argocd.argoproj.io~1tracking-id", ARGO_CD),
];

/// Argo CD's field managers. Before version 3, it tracked objects by a label that charts also set.
const ARGO_CD_MANAGERS: [&str; 2] = ["argocd-controller", "argocd-application-controller"];

/// The API groups that show that one of the tools runs in the cluster.
const TOOL_GROUPS: [&str; 3] =
    ["helm.toolkit.fluxcd.io", "kustomize.toolkit.fluxcd.io", "argoproj.io"];

/// The collections in which nearly every chart has an object.
const COLLECTIONS: [&str; 5] = [
    "/apis/apps/v1/deployments",
    "/apis/apps/v1/statefulsets",
    "/apis/apps/v1/daemonsets",
    "/api/v1/services",
    "/api/v1/configmaps",
];

/// Returns the tool that manages `object`.
pub(super) fn tool_of(object: &Json) -> Option<&'static str> {
    let mark = MARKS.into_iter().find(|(pointer, _)| object.pointer(pointer).is_some());
    let mut entries = items(object, "/metadata/managedFields").iter();
    let is_synced = entries.any(|entry| ARGO_CD_MANAGERS.contains(&text(entry, "/manager")));
    mark.map(|(_, tool)| tool).or(is_synced.then_some(ARGO_CD))
}

/// The evidence of the releases that a tool manages.
#[derive(Default)]
pub(super) struct Takeovers {
    /// The objects of charts that have a tool's mark.
    objects: Vec<Json>,
    flux_releases: Vec<Json>,
}

impl Takeovers {
    /// Like [`Self::read`], but spares a cluster without a tool the lists. A tool may also work from
    /// another cluster, so that is only safe if no decision about a release `is_due`.
    pub(super) async fn read_if_relevant(client: &Client, is_due: bool) -> Result<Self, ApiError> {
        if is_due || has_tool(client).await? {
            Self::read(client).await
        } else {
            Ok(Self::default())
        }
    }

    pub(super) async fn read(client: &Client) -> Result<Self, ApiError> {
        let paths = COLLECTIONS
            .map(|path| format!("{path}?labelSelector=app.kubernetes.io%2Fmanaged-by%3DHelm"));
        let lists =
            try_join_all(paths.iter().map(|path| client.list_if_served::<Json>(path))).await?;
        let objects = lists.into_iter().flatten().filter(|it| tool_of(it).is_some()).collect();
        let flux_releases = match group_path(client, "helm.toolkit.fluxcd.io").await? {
            Some(path) => client.list_if_served(&format!("{path}/helmreleases")).await?,
            None => Vec::new(),
        };
        Ok(Self { objects, flux_releases })
    }

    /// Returns the tool that manages the release `name` in `namespace`.
    pub(super) fn of(&self, namespace: &str, name: &str) -> Option<&'static str> {
        let is_declared = self.flux_releases.iter().any(|it| declares(it, namespace, name));
        is_declared.then_some(FLUX).or_else(|| self.of_objects(namespace, name))
    }

    /// Returns the tool that manages an object of the release, which Helm need not have a record of.
    pub(super) fn of_objects(&self, namespace: &str, name: &str) -> Option<&'static str> {
        let is_part = |object: &&Json| {
            let has = |pointer: &str, value: &str| text(object, pointer) == value;
            if has("/metadata/annotations/meta.helm.sh~1release-name", "") {
                has("/metadata/labels/app.kubernetes.io~1instance", name)
                    && has("/metadata/namespace", namespace)
            } else {
                has("/metadata/annotations/meta.helm.sh~1release-name", name)
                    && has("/metadata/annotations/meta.helm.sh~1release-namespace", namespace)
            }
        };
        self.objects.iter().find(is_part).and_then(tool_of)
    }
}

async fn has_tool(client: &Client) -> Result<bool, ApiError> {
    let served = client.find::<Json>("/apis").await?.unwrap_or_default();
    Ok(items(&served, "/groups").iter().any(|group| TOOL_GROUPS.contains(&text(group, "/name"))))
}

/// Returns whether Flux's `HelmRelease` stands for this release (fluxcd/helm-controller,
/// `GetReleaseName` and `GetReleaseNamespace`).
fn declares(object: &Json, namespace: &str, name: &str) -> bool {
    let (own_name, target) =
        (text(object, "/metadata/name"), text(object, "/spec/targetNamespace"));
    let has_name = match (text(object, "/spec/releaseName"), target) {
        ("", "") => own_name == name,
        ("", _) => format!("{target}-{own_name}") == name,
        (given, _) => given == name,
    };
    let target = if target.is_empty() { text(object, "/metadata/namespace") } else { target };
    // With a kubeconfig, the release is in another cluster.
    has_name && target == namespace && object.pointer("/spec/kubeConfig").is_none()
}

/// Tells the user that `tool` has taken over `release`, whose entry lacks the mark.
pub(super) fn release_warning(release: &str, tool: &str) -> String {
    format!(
        "{release}: {tool} has taken it over, and `up` undoes that whenever the entry changes; to \
         leave it to {tool}, add `install_once: true` to its entry in `charts`"
    )
}

/// The objects of `manifests` that both `up` and a tool apply, by the tool.
#[derive(Default)]
pub(super) struct SharedObjects(BTreeMap<&'static str, BTreeSet<String>>);

impl SharedObjects {
    pub(super) fn add(&mut self, desired: &Desired<'_>, live: &Json) {
        // A manifest that was exported from another cluster may have a tool's mark itself.
        let is_listed =
            desired.manifest.origin != CHARTS_ORIGIN && tool_of(&desired.object).is_none();
        if let Some(tool) = tool_of(live).filter(|_| is_listed) {
            self.0.entry(tool).or_default().insert(desired.name.to_string());
        }
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (tool, names) in &self.0 {
            let first = names.first().map_or("", String::as_str);
            let others = match names.len() {
                1 => String::new(),
                count => format!(" and {} more", count - 1),
            };
            warnings.push(format!(
                "{tool} also manages {first}{others}, and `up` undoes its changes; to leave that to \
                 {tool}, add `install_once: true` to the entry in `manifests`"
            ));
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use k3sup_rs_protocol::{ApiBody, ApiRequest};
    use serde_json::json;

    use super::*;
    use crate::Transport;

    /// An API server with this group, in whose collections Argo CD manages the release `shop/web`.
    struct ServerWithGroup(&'static str);

    impl Transport for ServerWithGroup {
        fn send(&self, _: ApiRequest) -> BoxFuture<'_, Result<ApiBody, ApiError>> {
            let metadata = json!({
                "namespace": "shop",
                "labels": { "app.kubernetes.io/instance": "web" },
                "managedFields": [{ "manager": "argocd-controller" }],
            });
            let body =
                json!({ "groups": [{ "name": self.0 }], "items": [{ "metadata": metadata }] });
            Box::pin(async move { Ok(ApiBody(body.to_string())) })
        }
    }

    #[tokio::test]
    async fn objects_are_listed_only_for_a_decision_or_a_tool_in_the_cluster() {
        for (group, is_due, expected) in [
            ("apps", false, None),
            ("apps", true, Some(ARGO_CD)),
            ("argoproj.io", false, Some(ARGO_CD)),
        ] {
            let client = Client::new(ServerWithGroup(group));
            let takeovers = Takeovers::read_if_relevant(&client, is_due).await.unwrap();
            assert_eq!(takeovers.of("shop", "web"), expected, "{group} {is_due}");
        }
    }

    #[test]
    fn a_helm_release_of_flux_names_its_release_as_flux_does() {
        for (spec, expected) in [
            (json!({}), Some(("flux", "web"))),
            (json!({ "targetNamespace": "shop" }), Some(("shop", "shop-web"))),
            (json!({ "targetNamespace": "shop", "releaseName": "web" }), Some(("shop", "web"))),
            (json!({ "kubeConfig": {} }), None),
        ] {
            let object =
                json!({ "metadata": { "name": "web", "namespace": "flux" }, "spec": spec });
            let mut releases = [("flux", "web"), ("shop", "web"), ("shop", "shop-web")].into_iter();
            assert_eq!(releases.find(|it| declares(&object, it.0, it.1)), expected, "{spec}");
        }
    }

    #[test]
    fn argo_cd_shows_on_the_objects_of_a_release() {
        let tool = |metadata: Json| {
            let objects = vec![json!({ "metadata": metadata })];
            Takeovers { objects, ..Takeovers::default() }.of("shop", "web")
        };
        let of_helm = |name: &str| json!({ "meta.helm.sh/release-name": name, "meta.helm.sh/release-namespace": "shop" });
        let synced = json!([{ "manager": "argocd-controller" }]);
        assert_eq!(tool(json!({ "annotations": of_helm("web") })), None);
        assert_eq!(tool(json!({ "annotations": of_helm("db"), "managedFields": synced })), None);
        assert_eq!(
            tool(json!({ "annotations": of_helm("web"), "managedFields": synced })),
            Some(ARGO_CD)
        );
        let without_helm = json!({
            "namespace": "shop",
            "labels": { "app.kubernetes.io/instance": "web" },
            "annotations": { "argocd.argoproj.io/tracking-id": "web:apps/Deployment:shop/web" },
        });
        assert_eq!(tool(without_helm), Some(ARGO_CD));
    }
}
