//! Scenarios with `HelmChart` objects, in which the test acts as K3s's Helm controller and the kubelet.

use k3sup_rs_kube::manifests::CHARTS_ORIGIN;
use k3sup_rs_kube::{Client, LocalTransport};
use k3sup_rs_protocol::{ApiBody, ApiQuery, KubernetesApi, Manifest, ManifestSet};
use serde_json::{Value as Json, json};

use super::{
    assert_absent, assert_contains, claim, create, get, job, object, set_pod_status, up, up_with,
};
use crate::support::Lab;
use crate::support::kubernetes::kubectl;

const NO_WAIT: [&str; 2] = ["-e", "manifests_timeout=0"];

fn chart(name: &str, version: &str) -> Json {
    let spec = json!({ "chart": name, "version": version });
    object("helm.cattle.io/v1", "HelmChart", name, json!({ "spec": spec }))
}

pub(super) fn the_result_of_the_job_is_reported(lab: &Lab) {
    let run = |version: &str, options: &[&str], code| {
        up_with(lab, &[chart("shop", version)], options, code)
    };
    assert_contains(&run("1", &NO_WAIT, 0), "has started no job");
    assert_eq!(get(lab, "helmchart shop")["spec"]["failurePolicy"], "abort");
    let first = create(lab, &job("helm-install-shop"));
    assert_contains(&run("1", &NO_WAIT, 0), "Helm has not finished");
    set_pod_status(lab, &first, &json!({ "phase": "Succeeded" }));
    kubectl(lab, "wait --for condition=Complete job/helm-install-shop");
    let output = run("1", &[], 0);
    assert!(output.contains("nothing to change") && !output.contains("HelmChart"), "{output}");

    // The first Job's success says nothing about the upgrade.
    assert_contains(&run("2", &NO_WAIT, 0), "has started no job");
    kubectl(lab, "delete job helm-install-shop");
    let container = json!({ "name": "app", "lastState": { "terminated": { "exitCode": 1 } } });
    let second = create(lab, &job("helm-install-shop"));
    set_pod_status(lab, &second, &json!({ "containerStatuses": [container] }));
    assert_contains(&run("2", &NO_WAIT, 2), "Helm has failed: see `kubectl -n default logs job/");
    let labels = json!({ "owner": "helm", "name": "shop", "version": "2", "status": "failed" });
    create(lab, &object("v1", "Secret", "shop.v2", json!({ "metadata": { "labels": labels } })));
    assert_contains(&run("2", &[], 2), "helm -n default rollback shop");
    // The Job's next attempt finds an unexpected revision, and exits with 0.
    set_pod_status(lab, &second, &json!({ "phase": "Succeeded" }));
    kubectl(lab, "wait --for condition=Complete job/helm-install-shop");
    assert_contains(&run("2", &[], 2), "helm -n default rollback shop");
}

pub(super) fn a_release_with_a_claim_is_kept(lab: &Lab) {
    up_with(lab, &[chart("wiki", "1"), chart("blog", "1")], &NO_WAIT, 0);
    for (release, policy) in [("wiki", ""), ("blog", "keep")] {
        let mut claim = claim(release);
        claim["metadata"]["annotations"] = json!({
            "meta.helm.sh/release-name": release,
            "meta.helm.sh/release-namespace": "default",
            "helm.sh/resource-policy": policy,
        });
        super::send(lab, "create --field-manager=helm", &claim);
    }
    // Helm would delete the claim despite this.
    kubectl(lab, "annotate --overwrite pvc wiki helm.sh/resource-policy=keep");
    assert_contains(
        &up(lab, "manifests: []", &[], 0),
        "would delete PersistentVolumeClaim default/wiki",
    );
    get(lab, "helmchart wiki");
    assert_absent(lab, "helmchart blog");
}

/// Only K3s turns `charts` into objects, so this plans them without `up`.
pub(super) fn an_entry_follows_the_controller(lab: &Lab) {
    let plan = |objects: &[(&str, &Json)]| {
        let manifest = |(origin, object): &(&str, &Json)| Manifest {
            origin: (*origin).to_owned(),
            object: ApiBody(object.to_string()),
            is_secret: false,
        };
        let query = ApiQuery::ManifestSet(ManifestSet::new(objects.iter().map(manifest).collect()));
        let kubeconfig = lab.bundle().join("kubeconfig").display().to_string();
        let client = Client::new(LocalTransport::open(&KubernetesApi { kubeconfig, k3s: None }));
        let runtime = tokio::runtime::Runtime::new().unwrap();
        format!("{:?}", runtime.block_on(k3sup_rs_kube::answer(&client, query)).unwrap())
    };
    let [old, new] = &["1", "2"].map(|version| chart("mail", version));
    let config = object("helm.cattle.io/v1", "HelmChartConfig", "mail", json!({ "spec": {} }));
    create(lab, old);
    create(lab, &config);
    let unchanged = plan(&[(CHARTS_ORIGIN, old)]);
    assert!(!unchanged.contains("serverSide") && !unchanged.contains("Invalid"), "{unchanged}");
    let changed = plan(&[(CHARTS_ORIGIN, new)]);
    assert_contains(&changed, "serverSide");
    assert_contains(&changed, "Invalid");
    let listed = plan(&[(CHARTS_ORIGIN, new), ("config.yaml", &config)]);
    assert!(!listed.contains("Invalid"), "{listed}");
    let mut floating = new.clone();
    floating["spec"] = json!({ "chart": "oci://example.test/mail", "valuesContent": "a: b" });
    let refused = plan(&[(CHARTS_ORIGIN, &floating), ("config.yaml", &config)]);
    assert_contains(&refused, "would upgrade it to the chart's latest version");
}
