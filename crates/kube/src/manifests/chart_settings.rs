//! Adapts `HelmChart` objects to the cluster's Helm controller.

use k3sup_rs_protocol::ApiError;
use serde_json::Value as Json;

use super::{CHARTS_ORIGIN, Desired, find, text};
use crate::Client;
use crate::discovery::{Discovery, ObjectName};

const POLICY: &str = "/spec/failurePolicy";

/// The fields of an entry that may be left out, and whose removal starts an upgrade.
const OPTIONAL_FIELDS: [&str; 3] = ["repo", "valuesContent", "version"];

pub(super) async fn complete(
    client: &Client,
    discovery: &mut Discovery<'_>,
    objects: &mut [Desired<'_>],
) -> Result<(), ApiError> {
    let (charts, mut others): (Vec<_>, Vec<_>) =
        objects.iter_mut().partition(|it| it.manifest.origin == CHARTS_ORIGIN);
    for chart in others.iter_mut().filter(|it| super::charts::is_chart(&it.object)) {
        Box::pin(keep_release_on_failure(client, discovery, chart)).await?;
    }
    if charts.is_empty() {
        return Ok(());
    }
    let has_server_side = has_field(client, "helmcharts", "serverSide").await?;
    let has_policy = has_field(client, "helmchartconfigs", "failurePolicy").await?;
    for chart in charts {
        let live = find(client, discovery, &chart.name).await?.unwrap_or_default().1;
        let is_changed = is_changed(&chart.object, &live);
        // With server-side apply, a field that was edited or scaled fails the upgrade. The setting
        // waits for another change, because it would start an upgrade itself.
        if has_server_side && (is_changed || text(&live, "/spec/serverSide") == "false") {
            set(&mut chart.object, "serverSide", "false");
        }
        let is_versioned = !text(&chart.object, "/spec/repo").is_empty()
            || text(&chart.object, "/spec/chart").starts_with("oci://");
        let is_upgraded_by_chance = is_changed
            && is_versioned
            && !live.is_null()
            && text(&chart.object, "/spec/version").is_empty();

        // The policy of a `HelmChartConfig` overrides the chart's, and defaults to `reinstall`.
        let name = ObjectName { kind: "HelmChartConfig".to_owned(), ..chart.name.clone() };
        let policy = text(&chart.object, POLICY).to_owned();
        let refusal = |config: &Json| {
            (text(config, POLICY) == "reinstall" && policy != "reinstall").then(|| {
                format!(
                    "{name} has `failurePolicy: reinstall`, so a failed upgrade would uninstall \
                     the release; set it to `{policy}` there"
                )
            })
        };
        if let Some(config) = others.iter_mut().find(|it| it.name.is_same(&name)) {
            if has_policy && text(&config.object, POLICY).is_empty() {
                set(&mut config.object, "failurePolicy", &policy);
            }
            config.refusal = refusal(&config.object);
            chart.refusal.clone_from(&config.refusal);
        } else {
            chart.refusal = find(client, discovery, &name).await?.and_then(|it| refusal(&it.1));
        }
        if is_upgraded_by_chance {
            chart.refusal = Some(
                "K3s would upgrade it to the chart's latest version; set `version` to the one that \
                 `helm list` shows, or to `'*'` for the latest"
                    .to_owned(),
            );
        }
    }
    Ok(())
}

/// By default, K3s uninstalls a release whose upgrade has failed. The setting that prevents this
/// waits for another change, because it would start an upgrade itself.
async fn keep_release_on_failure(
    client: &Client,
    discovery: &mut Discovery<'_>,
    chart: &mut Desired<'_>,
) -> Result<(), ApiError> {
    if text(&chart.object, POLICY).is_empty() {
        let live = find(client, discovery, &chart.name).await?.unwrap_or_default().1;
        if is_changed(&chart.object, &live) || text(&live, POLICY) == "abort" {
            set(&mut chart.object, "failurePolicy", "abort");
        }
    }
    Ok(())
}

/// Returns whether applying `chart` makes K3s upgrade the release of `live`.
pub(super) fn is_changed(chart: &Json, live: &Json) -> bool {
    let given = chart.get("spec").and_then(Json::as_object).into_iter().flat_map(|it| it.keys());
    given.map(String::as_str).chain(OPTIONAL_FIELDS).any(|field| {
        let pointer = format!("/spec/{field}");
        chart.pointer(&pointer) != live.pointer(&pointer)
    })
}

fn set(object: &mut Json, field: &str, value: &str) {
    if let Some(Json::Object(spec)) = object.get_mut("spec") {
        spec.insert(field.to_owned(), value.into());
    }
}

async fn has_field(client: &Client, resource: &str, field: &str) -> Result<bool, ApiError> {
    let path = format!(
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{resource}.helm.cattle.io"
    );
    let fields = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties";
    let definition: Json = client.find(&path).await?.unwrap_or_default();
    Ok(definition.pointer(&format!("{fields}/{field}")).is_some())
}
