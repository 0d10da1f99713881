//! Scenarios in which objects are created and changed.

use serde_json::{Value as Json, json};

use super::{
    assert_absent, assert_contains, claim, config_map, create, follow, get, job, object, owned_by,
    send, set_pod_status, set_status_of_pod, up, up_with, workload, write,
};
use crate::support::Lab;
use crate::support::kubernetes::{self, kubectl};

const PLAIN_FILES: [&str; 5] = [
    "data:\n  run.sh: |\n    count=${#files[@]}\n    echo ${#}",
    "data:\n  rule: '{{ $labels.job }} {{ range .Alerts }}{{ .Status }}{{ end }}'\n  \
     panel: '{\"legendFormat\": \"{{pod}} on {{node}}\"}'\n",
    "data: {on: a, 010: b, empty: , day: 2001-01-01, twice: a, twice: b, text: \"ü\\N\\x7f \\L \\e\"}\n",
    "data:\r\n  text: >\r\n    a\r\n    b\r\n\r\n",
    "spec: {list: [y, N, off, 1e3, 2.0, 08, 0644, 0x1F, 1_000, 12:30, 1.5, ~], empty: , map: {}}\n",
];

pub(super) fn plain_files_arrive_as_with_kubectl(lab: &Lab) {
    let file = |name: &str, body: &str| {
        let kind = if body.starts_with("data") {
            "v1\nkind: ConfigMap"
        } else {
            "example.test/v1\nkind: Widget"
        };
        format!("apiVersion: {kind}\nmetadata: {{name: plain-{name}}}\n{body}")
    };
    for (index, body) in PLAIN_FILES.iter().enumerate() {
        write(lab, &format!("plain/{index}.yaml"), file(&index.to_string(), body));
    }
    let marked = |name: &str| format!("\u{feff}---\n{}", file(name, "data: {a: ü}\n"));
    let wide: Vec<u8> = marked("wide").encode_utf16().flat_map(u16::to_le_bytes).collect();
    write(lab, "plain/wide.yaml", wide);
    write(lab, "plain/marked.yaml", marked("marked"));
    let stream = format!("{}\n{}", config_map("plain-a"), config_map("plain-b"));
    let path = write(lab, "plain/stream.json", stream.replace("blue", r"\ud83d\ude00\/"));
    let files = format!("-f {}", path.parent().unwrap().display());
    kubectl(lab, &format!("-n kube-public apply {files}"));
    write(lab, "site.yaml", file("site", "data: {n: '{{ site }} ${#a} ${#}'}\n"));
    write(lab, "note.yaml", file("note", "data: {a: b}\n{# A comment. #}\n"));
    let variables = "manifests: [plain, site.yaml, note.yaml], site: one";
    assert_contains(&up(lab, variables, &[], 0), "the key `on` is read as `true`");
    let stored = |namespace: &str| -> Vec<Json> {
        let list = get(lab, &format!("-n {namespace} {files}"));
        list["items"].as_array().unwrap().iter().map(|it| json!([it["data"], it["spec"]])).collect()
    };
    assert_eq!(stored("default"), stored("kube-public"));
    assert_eq!(get(lab, "configmap plain-site")["data"], json!({ "n": "one ${#a} ${#}" }));
    up(lab, variables, &["--check"], 0);
}

pub(super) fn fields_are_taken_over_from_kubectl(lab: &Lab) {
    let after = ["applied", "created", "server-side"].map(config_map);
    let mut before = after.clone();
    for (map, command) in before.iter_mut().zip(["apply", "create", "apply --server-side"]) {
        map["data"]["debug"] = "enabled".into();
        send(lab, command, map);
    }
    kubectl(lab, "label configmap applied team=web");
    assert_contains(&up_with(lab, &after, &["--check", "--diff"], 7), "-  debug: enabled");
    assert_contains(&up_with(lab, &before, &[], 0), "nothing to change");
    up_with(lab, &after, &[], 0);
    let maps = get(lab, "configmap applied created server-side")["items"].take();
    assert!(maps.as_array().unwrap().iter().all(|map| map["data"] == after[0]["data"]), "{maps:#}");
    assert_eq!(maps[0]["metadata"]["labels"]["team"], "web");

    let probed = |handler: &str| {
        let mut deployment = workload("Deployment", "probed");
        deployment["spec"]["template"]["spec"]["containers"][0]["readinessProbe"] =
            json!({ handler: { "port": 80 } });
        deployment
    };
    send(lab, "apply", &probed("httpGet"));
    send(lab, "apply", &workload("Deployment", "patched"));
    let patch = object("apps/v1", "Deployment", "patched", json!({ "spec": { "replicas": 0 } }));
    let objects = [probed("tcpSocket"), patch];
    up_with(lab, &objects, &[], 0);
    assert!(!get(lab, "deployment probed")["spec"].to_string().contains("httpGet"));
    up_with(lab, &objects, &["--check"], 0);
}

pub(super) fn an_export_loses_its_missing_owner(lab: &Lab) {
    let mut owner = create(lab, &config_map("issuer"));
    let local = owned_by(&owner, config_map("local"));
    owner["metadata"]["uid"] = "00000000-0000-4000-8000-000000000001".into();
    let output = up_with(lab, &[local, owned_by(&owner, config_map("exported"))], &[], 0);
    assert_contains(&output, "exported: the reference to its owner ConfigMap issuer is dropped");
    assert!(get(lab, "configmap exported")["metadata"]["ownerReferences"].is_null());
    assert!(get(lab, "configmap local")["metadata"]["ownerReferences"].is_array());
}

pub(super) fn an_entry_sets_the_default_namespace(lab: &Lab) {
    let mut placed = config_map("placed");
    placed["metadata"]["namespace"] = "default".into();
    let tenant = object("example.test/v1", "Tenant", "global", json!({ "spec": {} }));
    write(lab, "install.yaml", format!("{}\n---\n{placed}\n---\n{tenant}", config_map("moved")));
    up(lab, "manifests: [install.yaml]", &[], 0);
    up(lab, "manifests: [{src: install.yaml, namespace: kube-public}]", &[], 0);
    get(lab, "-n kube-public configmap moved");
    get(lab, "configmap/placed tenant/global");
    assert_absent(lab, "configmap moved");
    up(lab, "manifests: []", &[], 0);
    assert_absent(lab, "tenant global");
}

pub(super) fn warnings_and_missing_namespaces_are_reported(lab: &Lab) {
    let labels = json!({ "pod-security.kubernetes.io/enforce": "restricted" });
    let namespace =
        object("v1", "Namespace", "locked", json!({ "metadata": { "labels": labels } }));
    let mut objects = [workload("Deployment", "web"), namespace];
    objects[0]["metadata"]["namespace"] = "locked".into();
    let output = up_with(lab, &objects[..1], &["--check"], 2);
    assert_contains(&output, "the namespace locked does not exist");
    assert_contains(&output, "the manifests and charts cannot be applied");
    assert!(!output.contains("the playbook failed"), "{output}");
    assert_contains(
        &up_with(lab, &objects, &[], 0),
        "Deployment locked/web: would violate PodSecurity \"restricted",
    );
}

pub(super) fn ordinary_edits_succeed(lab: &Lab) {
    let service = |name: &str| {
        let spec = json!({ "type": "NodePort", "ports": [{ "port": 80, "nodePort": 30181 }] });
        object("v1", "Service", name, json!({ "spec": spec }))
    };
    let before =
        [workload("Deployment", "cache"), workload("StatefulSet", "queue"), service("entry")];
    up_with(lab, &before, &[], 0);
    let mut after = before.clone();
    after[0]["spec"]["strategy"] = json!({ "type": "Recreate" });
    after[0]["spec"]["template"]["spec"]["containers"][0]["env"] =
        json!([{ "name": "LEVEL", "value": "info" }, { "name": "LEVEL", "value": "debug" }]);
    after[1]["spec"]["updateStrategy"] = json!({ "type": "OnDelete" });
    after[2] = service("gateway");
    let output = up_with(lab, &after, &[], 0);
    assert_contains(&output, "the variable LEVEL is repeated");
    assert_contains(&output, "takes the node port or address of Service entry");
    assert_contains(&output, "Service entry has left the inventory, and was deleted");
    assert_eq!(get(lab, "deployment cache")["spec"]["strategy"], after[0]["spec"]["strategy"]);
    assert_eq!(get(lab, "service gateway")["spec"]["ports"][0]["nodePort"], 30181);
    up_with(lab, &after, &["--check"], 0);
    up_with(lab, &before, &[], 0);
    assert_eq!(get(lab, "deployment cache")["spec"]["strategy"]["type"], "RollingUpdate");

    after[1]["spec"]["serviceName"] = "other".into();
    let output = up_with(lab, &after, &[], 2);
    assert_contains(&output, "to replace the object, rename it");
    get(lab, "service entry");
    follow(lab, &output);
    up_with(lab, &after, &[], 0);
    assert_eq!(get(lab, "statefulset queue")["spec"]["serviceName"], "other");
}

/// The policy rejects a second Ingress for a host, as the webhook of ingress-nginx does.
pub(super) fn an_ingress_takes_the_host_of_its_predecessor(lab: &Lab) {
    let ingress = |name: &str| {
        let spec = json!({ "spec": { "rules": [{ "host": "shop.example" }] } });
        object("networking.k8s.io/v1", "Ingress", name, spec)
    };
    up_with(lab, &[ingress("old")], &[], 0);
    let version = "admissionregistration.k8s.io/v1";
    let rule = json!({ "apiGroups": ["networking.k8s.io"], "apiVersions": ["v1"], "resources": ["ingresses"], "operations": ["CREATE"] });
    let policy = json!({ "spec": {
        "paramKind": { "apiVersion": "networking.k8s.io/v1", "kind": "Ingress" },
        "matchConstraints": { "resourceRules": [rule] },
        "validations": [{ "expression": "object.spec.rules != params.spec.rules", "reason": "Forbidden" }],
    } });
    let binding = json!({ "spec": {
        "policyName": "hosts", "validationActions": ["Deny"],
        "paramRef": { "name": "old", "parameterNotFoundAction": "Allow" },
    } });
    create(lab, &object(version, "ValidatingAdmissionPolicy", "hosts", policy));
    create(lab, &object(version, "ValidatingAdmissionPolicyBinding", "hosts", binding));
    let path = write(lab, "new.json", ingress("new").to_string());
    let trial = format!("create --dry-run=server -f {}", path.display());
    crate::support::wait_for("the policy to apply", || {
        (!kubernetes::try_kubectl(lab, &trial).status.success()).then_some(())
    });
    follow(lab, &up_with(lab, &[ingress("new")], &["-e", "manifests_timeout=1"], 2));
    up_with(lab, &[ingress("new")], &[], 0);
    kubectl(lab, "delete validatingadmissionpolicybinding/hosts ingress/new");
}

pub(super) fn the_plan_names_what_valid_objects_would_do(lab: &Lab) {
    let selector = json!({ "spec": { "selector": { "app": "front" }, "ports": [{ "port": 80 }] } });
    let mut store = workload("StatefulSet", "store");
    store["spec"]["volumeClaimTemplates"] = json!([claim("data")]);
    let mut objects = vec![
        store,
        workload("Deployment", "front"),
        object("v1", "Service", "front", selector),
        claim("photos"),
    ];
    up_with(lab, &objects, &[], 0);

    let mut worker = workload("Deployment", "front");
    worker["metadata"]["name"] = "worker".into();
    let class = json!({ "spec": { "controller": "traefik.io/ingress-controller" } });
    create(lab, &object("networking.k8s.io/v1", "IngressClass", "traefik", class));
    let backend = json!({ "service": { "name": "frnot", "port": { "number": 80 } } });
    let route = json!({ "spec": { "ingressClassName": "nginx", "defaultBackend": backend } });
    let quota = object(
        "v1",
        "ResourceQuota",
        "cap",
        json!({ "spec": { "hard": { "limits.memory": "9Gi" } } }),
    );
    let mut added = [
        worker,
        object("networking.k8s.io/v1", "Ingress", "front", route),
        quota,
        claim("pictures"),
    ];
    added[3]["metadata"]["namespace"] = "gallery".into();
    let edited = [&objects[..3], &added].concat();
    assert_contains(&up_with(lab, &edited, &[], 6), "--allow-stranded-data");
    let output = up_with(lab, &edited, &["--check", "--allow-stranded-data"], 7);
    let warnings = [
        "will get a share of the requests for Deployment front",
        "without the Service frnot",
        "without `resources.limits.memory`",
        "the data of PersistentVolumeClaim photos stays in the old volume",
        "set `ingressClassName` to traefik",
    ];
    for warning in warnings {
        assert_contains(&output, warning);
    }
    // Each piece of advice removes its warning.
    added[0] = workload("Deployment", "worker");
    added[1]["spec"]["defaultBackend"]["service"]["name"] = "front".into();
    added[1]["spec"]["ingressClassName"] = "traefik".into();
    added[3] = claim("photos");
    let limits = json!({ "limits": [{ "type": "Container", "default": { "memory": "9Mi" } }] });
    let range = object("v1", "LimitRange", "defaults", json!({ "spec": limits }));
    let mut without_unit = range.clone();
    without_unit["spec"]["limits"][0]["default"]["memory"] = 9.into();
    let output = up_with(lab, &[&objects[..3], &[without_unit]].concat(), &[], 2);
    assert_contains(&output, "its default memory limit `9` is in bytes");
    let mut evicted = objects.clone();
    evicted[1]["spec"]["template"]["spec"]["containers"][0]["resources"] =
        json!({ "limits": { "ephemeral-storage": "100m" } });
    assert_contains(&up_with(lab, &evicted, &[], 2), "ephemeral-storage limit `100m` is in bytes");
    let output = up_with(lab, &[&objects[..3], &added, &[range]].concat(), &["--check"], 7);
    assert!(!warnings.iter().any(|warning| output.contains(warning)), "{output}");

    // An Ingress keeps its Service, and the port.
    let backend = json!({ "service": { "name": "front", "port": { "number": 80 } } });
    objects.push(object(
        "networking.k8s.io/v1",
        "Ingress",
        "front",
        json!({ "spec": { "defaultBackend": backend } }),
    ));
    up_with(lab, &objects, &[], 0);
    let mut edited = objects.clone();
    edited[2]["spec"]["ports"][0]["port"] = 8080.into();
    assert_contains(&up_with(lab, &edited, &[], 2), "the port to which the Ingress front leads");
    edited[4]["spec"]["defaultBackend"]["service"]["port"]["number"] = 8080.into();
    up_with(lab, &edited, &[], 0);
    edited.remove(2);
    assert_contains(
        &up_with(lab, &edited, &[], 0),
        "Service front is not pruned: the Ingress front still uses it",
    );

    // A claim keeps its size and its class, and is not advised to give up its data.
    let mut edited = objects.clone();
    edited[3]["spec"]["resources"]["requests"]["storage"] = "2Gi".into();
    assert_contains(&up_with(lab, &edited, &[], 2), "set its size back to 1Gi");
    kubectl(lab, r#"patch pvc photos --subresource status -p '{"status":{"phase":"Bound"}}'"#);
    assert_contains(&up_with(lab, &edited, &[], 2), "set its size back to 1Gi");
    // The same run may lift the limit.
    let class = object("storage.k8s.io/v1", "StorageClass", "new", json!({ "provisioner": "a" }));
    up_with(lab, &[edited.as_slice(), &[class]].concat(), &["--check"], 7);
    edited[3] = claim("photos");
    edited[3]["spec"]["accessModes"] = json!(["ReadWriteMany"]);
    assert_contains(&up_with(lab, &edited, &[], 2), "undo the edit of that field");

    // The advice for a larger claim keeps the pod.
    let pod = || kubectl(lab, "get pod store-0 -o jsonpath={.metadata.uid}");
    kubectl(lab, "wait --for create pod/store-0 --timeout 2m");
    let before = pod();
    objects[0]["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"] =
        "2Gi".into();
    let refusal = up_with(lab, &objects, &[], 2);
    kubectl(lab, refusal.split('`').find_map(|it| it.strip_prefix("kubectl ")).expect(&refusal));
    up_with(lab, &objects, &[], 0);
    assert_eq!(pod(), before);
    kubectl(
        lab,
        "delete statefulset/store deployment/front service/front ingress/front ingressclass/traefik --wait=false",
    );
}

pub(super) fn an_edit_that_pods_do_not_see_is_announced(lab: &Lab) {
    let objects = |level: &str, unread: &str, replicas: u8| {
        let mut reader = workload("Deployment", "reader");
        reader["spec"]["replicas"] = replicas.into();
        let source = json!({ "configMapKeyRef": { "name": "level", "key": "level" } });
        reader["spec"]["template"]["spec"]["containers"][0]["env"] =
            json!([{ "name": "LEVEL", "valueFrom": source }]);
        let data = json!({ "data": { "level": level, "unread": unread } });
        [object("v1", "ConfigMap", "level", data), reader]
    };
    // No pod finds a node here, so the advice is a deletion instead of a rollout.
    let advice = "to apply the change, run `kubectl -n default delete pod reader-";
    let warning = "Deployment default/reader keep the old values of ConfigMap default/level";
    let run = |id: &str| {
        let container = json!({ "name": "app", "containerID": id, "state": { "running": {} } });
        json!({ "containerStatuses": [container] })
    };
    up_with(lab, &objects("info", "a", 1), &[], 0);
    set_status_of_pod(lab, "app=reader", &run("containerd://1"));
    let pod = kubectl(lab, "get pods -o name -l app=reader");
    assert!(!up_with(lab, &objects("info", "b", 1), &[], 0).contains(warning));
    let mut renamed = objects("info", "b", 1);
    renamed[0]["data"] = json!({ "log-level": "info" });
    let output = up_with(lab, &renamed, &[], 2);
    assert_contains(&output, "without the key level, no new pod of Deployment reader");
    assert_eq!(get(lab, "configmap level")["data"]["level"], "info");
    for (key, refusal) in
        [("levle", "is no key of the ConfigMap"), ("unread", "without the key unread")]
    {
        let mut mounting = objects("info", "b", 1);
        mounting[0]["data"] = json!({ "level": "info" });
        let pod = &mut mounting[1]["spec"]["template"]["spec"];
        pod["volumes"] = json!([{ "name": "files", "configMap": { "name": "level" } }]);
        pod["containers"][0]["volumeMounts"] =
            json!([{ "name": "files", "mountPath": "/file", "subPath": key }]);
        assert_contains(&up_with(lab, &mounting, &[], 2), refusal);
    }
    let edited = objects("debug", "b", 2);
    for (options, code) in [(&["--check"][..], 7), (&[], 0), (&["--check"], 0)] {
        let output = up_with(lab, &edited, options, code);
        assert_contains(&output, warning);
        assert_contains(&output, advice);
    }

    // A container that starts again reads the new value.
    let status = json!({ "status": run("containerd://2") });
    kubectl(lab, &format!("patch {pod} --subresource status -p '{status}'"));
    assert!(!up_with(lab, &edited, &[], 0).contains(warning));
    up_with(lab, &objects("debug", "c", 2), &[], 0);
    let record = "-n kube-system get configmap k3sup-rs-rollouts --ignore-not-found -o yaml";
    assert!(!kubectl(lab, record).contains("containerd://"));
}

pub(super) fn a_secret_stays_masked_once_the_inventory_has_lost_it(lab: &Lab) {
    let url = |text: &str| object("v1", "ConfigMap", "url", json!({ "data": { "url": text } }));
    up_with(lab, &[url("pg://{{ db_password }}@db")], &["-e", "db_password=zebra-crossing"], 0);
    assert_eq!(get(lab, "configmap url")["data"]["url"], "pg://zebra-crossing@db");
    let plain = [url("pg://db")];
    let output = up_with(lab, &plain, &["--diff", "--accept-inventory"], 0);
    assert!(!output.contains("zebra"), "{output}");
    assert_contains(&up_with(lab, &[url("pg://other")], &["--check", "--diff"], 7), "pg://db");

    let secret = object("v1", "Secret", "raw", json!({ "data": { "key": "not base64" } }));
    assert_contains(&up_with(lab, &[secret], &["--check"], 2), "illegal base64");
}

pub(super) fn a_second_run_changes_nothing(lab: &Lab) {
    let selector =
        json!({ "matchLabels": { "rbac.authorization.k8s.io/aggregate-to-view": "true" } });
    let fields = json!({ "aggregationRule": { "clusterRoleSelectors": [selector] }, "rules": [] });
    let role = object("rbac.authorization.k8s.io/v1", "ClusterRole", "observers", fields);
    let mut objects = vec![job("seed"), role];
    objects[0]["spec"]["ttlSecondsAfterFinished"] = 0.into();
    up_with(lab, &objects, &[], 0);
    set_pod_status(lab, &get(lab, "job seed"), &json!({ "phase": "Succeeded" }));
    kubectl(lab, "wait --for delete job/seed --timeout 2m");
    up_with(lab, &objects, &["--check"], 0);
    objects.push(config_map("unrelated"));
    up_with(lab, &objects, &[], 0);
    assert_absent(lab, "job seed");
    objects[0]["spec"]["backoffLimit"] = 1.into();
    up_with(lab, &objects[..1], &[], 0);
    get(lab, "job seed");
    assert_absent(lab, "clusterrole observers");
}

pub(super) fn a_service_account_leaves_with_its_field(lab: &Lab) {
    let mut without = workload("Deployment", "accounts");
    without["spec"]["replicas"] = 0.into();
    let cases =
        [("serviceAccountName", true), ("serviceAccountName", false), ("serviceAccount", false)];
    for (field, is_created_by_hand) in cases {
        let mut with = without.clone();
        with["spec"]["template"]["spec"][field] = "default".into();
        if is_created_by_hand {
            create(lab, &with);
        }
        up_with(lab, &[with], &[], 0);
        let objects = std::slice::from_ref(&without);
        let plan = up_with(lab, objects, &["--check", "--diff"], 7);
        assert_contains(&plan, "serviceAccountName: default");
        up_with(lab, objects, &[], 0);
        let pod = get(lab, "deployment accounts")["spec"]["template"]["spec"].to_string();
        assert!(!pod.contains("serviceAccount"), "{pod}");
        up_with(lab, objects, &["--check"], 0);
    }
}

pub(super) fn a_hotfix_that_conflicts_is_edited_and_not_deleted(lab: &Lab) {
    let mut deployment = workload("Deployment", "hotfixed");
    up_with(lab, std::slice::from_ref(&deployment), &[], 0);
    kubectl(lab, "set env deployment/hotfixed MODE=debug");
    let env =
        json!([{ "name": "MODE", "valueFrom": { "fieldRef": { "fieldPath": "metadata.name" } } }]);
    deployment["spec"]["template"]["spec"]["containers"][0]["env"] = env.clone();
    let output = up_with(lab, std::slice::from_ref(&deployment), &[], 2);
    assert_contains(&output, "`kubectl -n default edit deployment hotfixed`");
    let edit =
        json!([{ "op": "replace", "path": "/spec/template/spec/containers/0/env", "value": env }]);
    kubectl(lab, &format!("patch deployment hotfixed --type json -p '{edit}'"));
    up_with(lab, &[deployment], &[], 0);
}

pub(super) fn the_advice_for_conflicting_node_ports_works(lab: &Lab) {
    let services = |numbers: [u16; 2]| {
        let service = |name: &str, number: u16| {
            let spec = json!({ "type": "NodePort", "ports": [{ "port": 80, "nodePort": number }] });
            object("v1", "Service", name, json!({ "spec": spec }))
        };
        [service("left", numbers[0]), service("right", numbers[1])]
    };
    let (first, swapped) = (services([30191, 30192]), services([30192, 30191]));
    // The fields of `kubectl apply` are taken over, so they conflict with nothing.
    let mut applied = first[0].clone();
    applied["spec"]["ports"][0]["port"] = 8080.into();
    send(lab, "apply", &applied);
    up_with(lab, &first, &[], 0);
    let set_port = |port: u16| {
        let edit = json!([{ "op": "replace", "path": "/spec/ports/0/port", "value": port }]);
        kubectl(lab, &format!("patch service left --type json -p '{edit}'"));
    };
    set_port(8000);
    assert_contains(
        &up_with(lab, &first, &["--check"], 2),
        "`kubectl -n default edit service left`",
    );
    set_port(80);

    assert_contains(&up_with(lab, &swapped, &[], 2), "give both Services unused node ports");
    up_with(lab, &services([30193, 30194]), &[], 0);
    up_with(lab, &swapped, &[], 0);
    assert_eq!(get(lab, "service left")["spec"]["ports"][0]["nodePort"], 30192);
}
