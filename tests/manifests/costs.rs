//! Counts the requests that the API server gets.

use serde_json::json;

use super::helm::write_chart;
use super::{config_map, create, get, object, up, up_with};
use crate::support::Lab;
use crate::support::kubernetes::kubectl;

/// Returns how many requests with `verb` for `resource` the API server gets during `action`.
fn requests(lab: &Lab, verb: &str, resource: &str, action: impl FnOnce() -> String) -> u64 {
    let labels = [format!("verb=\"{verb}\""), format!(",resource=\"{resource}\"")];
    let total = || -> u64 {
        let metrics = kubectl(lab, "get --raw /metrics");
        let counters = metrics.lines().filter(|line| line.starts_with("apiserver_request_total{"));
        let counters = counters.filter(|line| labels.iter().all(|label| line.contains(label)));
        counters.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    };
    let before = total();
    action();
    total() - before
}

pub(super) fn services_are_not_listed_for_each_workload(lab: &Lab) {
    const COUNT: u64 = 50;
    let deployment = |number| {
        let name = format!("many{number}");
        let pod = json!({ "containers": [{ "name": "app", "image": "example.org/app:1" }] });
        let template = json!({ "metadata": { "labels": { "app": name } }, "spec": pod });
        let selector = json!({ "matchLabels": { "app": name } });
        let spec = json!({ "replicas": 0, "selector": selector, "template": template });
        object("apps/v1", "Deployment", &name, json!({ "spec": spec }))
    };
    for objects in [(0..COUNT).map(deployment).collect(), vec![deployment(0)]] {
        let lists = requests(lab, "LIST", "services", || up_with(lab, &objects, &[], 0));
        assert!((1..COUNT - 1).contains(&lists), "{lists}");
        let names = kubectl(lab, "get deployments -o name");
        assert_eq!(names.matches("/many").count(), objects.len());
    }
}

pub(super) fn a_new_chart_is_rendered_for_the_plan_and_for_its_installation(lab: &Lab) {
    // Nothing else reads a PodTemplate.
    let template = r#"{{- $_ := lookup "v1" "PodTemplate" "default" "absent" }}
{apiVersion: v1, kind: ConfigMap, metadata: {name: {{ .Release.Name }} }}"#;
    write_chart(lab, "counted", template);
    let entry = |name: &&str| format!("{{name: {name}, chart: counted, namespace: counted}}");
    let run = |names: &[&str]| {
        let entries: Vec<_> = names.iter().map(entry).collect();
        up(lab, &format!("helm_binary: helm, charts: [{}]", entries.join(", ")), &[], 0)
    };
    // This copies Helm to the server.
    run(&["first"]);
    assert_eq!(requests(lab, "GET", "podtemplates", || run(&["first", "a", "b", "c"])), 2 * 3);
    get(lab, "-n counted configmap a b c");
}

pub(super) fn pods_are_not_listed_for_each_namespace_but_keep_what_they_use(lab: &Lab) {
    const COUNT: u64 = 30;
    let in_namespace = |mut object: serde_json::Value, number| {
        object["metadata"]["namespace"] = format!("spread{number}").into();
        object
    };
    for number in 0..COUNT {
        create(lab, &object("v1", "Namespace", &format!("spread{number}"), json!({})));
    }
    let maps: Vec<_> =
        (0..COUNT).map(|number| in_namespace(config_map("spread"), number)).collect();
    up_with(lab, &maps, &[], 0);
    let container = json!({ "name": "app", "image": "example.org/app:1", "envFrom": [{ "configMapRef": { "name": "spread" } }] });
    let pod = object("v1", "Pod", "reader", json!({ "spec": { "containers": [container] } }));
    kubectl(lab, "-n spread17 wait --for=create serviceaccount/default");
    create(lab, &in_namespace(pod, 17));
    let lists = requests(lab, "LIST", "pods", || up(lab, "manifests: []", &[], 0));
    assert!((1..COUNT).contains(&lists), "{lists}");
    let left = get(lab, "configmaps -A --field-selector metadata.name=spread");
    let namespaces: Vec<_> =
        left["items"].as_array().unwrap().iter().map(|map| &map["metadata"]["namespace"]).collect();
    assert_eq!(namespaces, ["spread17"]);
}
