//! Compares `charts` on the built-in node with plain Helm.

use serde_json::{Value as Json, json};

use super::releases::{chart, shell, up_online};
use super::{assert_contains, claim, config_map, follow, get, object, up, write};
use crate::support::kubernetes::kubectl;
use crate::support::mirror::Mirror;
use crate::support::{Lab, prerequisites};

const WEB: &str = "# Objects.
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: {{ .Values.port | default 80 }} }]}}
{{- range $name, $data := .Values.maps }}
---
# A map.
{apiVersion: v1, kind: ConfigMap, metadata: {name: {{ $name }} }, data: {{ toJson $data }} }
{{- end }}";

pub(super) fn write_chart(lab: &Lab, name: &str, template: &str) {
    write(
        lab,
        &format!("{name}/Chart.yaml"),
        format!("apiVersion: v2\nname: {name}\nversion: 1.0.0\n"),
    );
    write(lab, &format!("{name}/templates/all.yaml"), template);
}

pub(super) fn the_same_steps_leave_the_same_objects(lab: &Lab, tool: &str) {
    write_chart(lab, "web", WEB);
    let helm = prerequisites::in_target(&format!("{tool}/bin/helm")).display().to_string();
    let namespaces @ [ours, theirs] = &["ours", "theirs"].map(|side| format!("{tool}-{side}"));
    let objects = |namespace: &str| -> Json {
        let list = get(lab, &format!("-n {namespace} cm,svc -l app.kubernetes.io/managed-by=Helm"));
        let essentials =
            |it: &Json| json!([it["metadata"]["name"], it["data"], it["spec"]["ports"]]);
        list["items"].as_array().unwrap().iter().map(essentials).collect()
    };
    let force = if tool == "helm" { "--force-conflicts" } else { "" };
    for (values, succeeds) in [
        ("{port: 80800, maps: {main: {first: x}, extra: {}}}", false),
        ("{maps: {main: {colour: blue}}}", true),
        ("{port: 80800, maps: {main: {colour: blue, second: x}}}", false),
        ("{maps: {main: {colour: blue}}}", true),
    ] {
        let entry = format!("{{name: web, chart: web, namespace: {ours}, values: {values}}}");
        up(
            lab,
            &format!("helm_binary: '{helm}', charts: [{entry}]"),
            &[],
            if succeeds { 0 } else { 2 },
        );
        let options = format!("--install --reset-values --create-namespace {force} -n {theirs}");
        let negation = if succeeds { "" } else { "!" };
        shell(
            lab,
            &format!("{negation} echo '{values}' | '{helm}' upgrade web web -f - {options}"),
        );
        assert_eq!(objects(ours), objects(theirs), "{values}");
        for namespace in namespaces {
            kubectl(
                lab,
                &format!(
                    r#"-n {namespace} patch cm main -p '{{"data":{{"colour":"red","own":"x"}}}}'"#
                ),
            );
        }
    }
}

pub(super) fn a_chart_may_contain_its_namespace(lab: &Lab) {
    let template = "kind: Namespace\napiVersion: v1\nmetadata: {name: {{ .Release.Namespace }}, labels: {a: b}}";
    write_chart(lab, "own", template);
    write(lab, "map.json", config_map("needed").to_string());
    let variables = "helm_binary: helm, manifests: [{src: map.json, namespace: two}], \
        charts: [{name: a, chart: own, namespace: one}, {name: a, chart: own, namespace: two}]";
    up(lab, variables, &[], 0);
    assert_eq!(get(lab, "namespaces -l a=b")["items"].as_array().unwrap().len(), 2);
}

pub(super) fn ignored_files_and_other_braces_change_nothing(lab: &Lab) {
    write_chart(lab, "echo", WEB);
    write(lab, "echo/.helmignore", "*.swp\nbuild/\n");
    let data =
        json!({ "legend": "ns {{namespace}}", "sh": "${#a[@]} ${#}", "go": "{{ .Labels.a }}" });
    let variables = format!(
        "helm_binary: helm, web: {{maps: {{echo: {data}}}}}, \
         charts: [{{name: echo, chart: echo, namespace: echo, values: '{{{{ web }}}}'}}]"
    );
    assert!(!up(lab, &variables, &[], 0).contains("charts.values"));
    assert_eq!(get(lab, "-n echo cm echo")["data"], data);
    for name in [".values.yaml.swp", "build/log", "templates/.hidden"] {
        write(lab, &format!("echo/{name}"), "x");
    }
    assert_contains(&up(lab, &variables, &[], 0), " : unchanged");
}

pub(super) fn an_upgrade_names_what_its_entry_does_not_show(lab: &Lab) {
    let url = Mirror::start(lab.dir.path()).url;
    let name = "routes.example.org";
    let definition = object("apiextensions.k8s.io/v1", "CustomResourceDefinition", name, json!({}));
    write(lab, "shop/crds/routes.yaml", definition.to_string());
    shell(
        lab,
        "echo 'deprecated: true' >shop/Chart.yaml; printf 'apiVersion: v2\\nname: shop\\nversion: 1.0.0' >>shop/Chart.yaml
         for v in 1.0.0 2.0.0; do ./helm package shop --version $v -d mirror; done
         ./helm repo index mirror; rm -r shop/crds
         ./helm install hand shop -n charts --create-namespace --set colour=red",
    );
    let entry = format!("repo: '{url}', adopt: true");
    assert_contains(&up_online(lab, &chart("hand", &entry), 2), "that the entry lacks: colour");
    let output = up_online(lab, &chart("hand", &format!("{entry}, values: {{colour: red}}")), 0);
    shell(lab, "./helm list -n charts | grep 'hand.*shop-1.0.0'");
    for expected in ["missing or differ: routes.example.org", "deprecated"] {
        assert_contains(&output, expected);
    }
    let output = up_online(lab, &chart("hand", &format!("repo: '{url}', version: '>1'")), 0);
    assert_contains(&output, "from version 1.0.0 to 2.0.0");
}

pub(super) fn the_advice_for_an_object_of_another_release_works(lab: &Lab) {
    let class = "kind: PriorityClass\napiVersion: scheduling.k8s.io/v1\nmetadata: {name: {{ .Values.class }} }";
    write_chart(lab, "edge", class);
    shell(lab, "./helm install edge edge --set class=edge");
    let entry =
        |keys: &str, class: &str| format!("{{chart: edge, {keys}, values: {{class: {class}}}}}");
    let run = |entries: &[String], code| {
        up_online(lab, &format!("helm_binary: helm, charts: [{}]", entries.join(", ")), code)
    };
    let owner_of = |class: &str| {
        let mut class = get(lab, &format!("priorityclass {class}"));
        class["metadata"]["annotations"]["meta.helm.sh/release-name"].take()
    };

    let output = run(&[entry("name: old", "edge")], 2);
    assert_contains(&output, "change the values of old so that it leaves out or renames");
    assert_contains(
        &output,
        "default/edge, give old `name: edge`, `namespace: default` and `adopt: true`",
    );
    let adopted = entry("name: edge, namespace: default, adopt: true", "edge");
    let old = entry("name: old", "other");
    run(&[adopted.clone(), old.clone()], 0);
    assert_eq!([owner_of("edge"), owner_of("other")], ["edge", "old"]);

    let output = run(&[adopted.clone(), entry("name: old", "edge")], 2);
    assert_contains(&output, "change the values of old");
    assert!(!output.contains("meant to replace"), "{output}");

    write_chart(lab, "next", &class.replace("metadata: {", "metadata: {labels: {chart: next}, "));
    let successor = |keys| entry(keys, "edge").replace("chart: edge", "chart: next");
    let output = run(&[adopted, old.clone(), successor("name: new, install_once: true")], 2);
    assert_contains(
        &output,
        "remove edge from `charts`; then give new `name: edge`, `namespace: default` and `adopt: true` instead of `install_once`",
    );
    run(&[old, successor("name: edge, namespace: default, adopt: true")], 0);
    assert_eq!(get(lab, "priorityclass edge")["metadata"]["labels"]["chart"], "next");
}

pub(super) fn the_advice_for_a_taken_node_port_works(lab: &Lab) {
    let service = "kind: Service\napiVersion: v1\nmetadata: {name: {{ .Values.name | default \"blog\" }} }\n\
        spec: {type: NodePort, ports: [{port: 80, nodePort: {{ .Values.port }} }]}";
    write_chart(lab, "blog", service);
    let entry = |namespace: &str, values: &str| {
        format!("{{name: blog, chart: blog, namespace: {namespace}, values: {{{values}}}}}")
    };
    let variables = |entries: &[&str], manifests: &str| {
        format!("helm_binary: helm, charts: [{}], manifests: [{manifests}]", entries.join(", "))
    };
    let refuses_to_delete = |output: &str, holder: &str, port: u16| {
        assert_contains(
            output,
            &format!("Service {holder} has the node port {port}; choose another"),
        );
        assert!(!output.contains("delete service"), "{output}");
    };
    // The plan finds the clash, and its advice leads to a run that succeeds.
    let replaces = |variables: &str, holder: &str| {
        follow(lab, &up(lab, variables, &["--check"], 2));
        up_online(lab, variables, 0);
        assert_eq!(get(lab, holder)["spec"]["ports"][0]["nodePort"], 30081);
    };

    let (first, second) = (entry("first", "port: 30081"), entry("second", "port: 30082"));
    let both = variables(&[&first, &entry("second", "port: 30081")], "");
    refuses_to_delete(&up_online(lab, &both, 2), "first/blog", 30081);
    up_online(lab, &variables(&[&first, &second], ""), 0);

    shell(lab, "./helm install theirs blog --set name=theirs,port=30083");
    let foreign = variables(&[&first, &entry("second", "port: 30083")], "");
    refuses_to_delete(&up(lab, &foreign, &["--check"], 2), "default/theirs", 30083);

    replaces(&variables(&[&second, &entry("third", "port: 30081")], ""), "-n third service blog");
    let renamed = entry("third", "name: news, port: 30081");
    replaces(&variables(&[&second, &renamed], ""), "-n third service news");
    let spec = json!({ "type": "NodePort", "ports": [{ "port": 80, "nodePort": 30081 }] });
    write(lab, "plain.json", object("v1", "Service", "plain", json!({ "spec": spec })).to_string());
    let beside = variables(&[&second, &renamed], "plain.json");
    refuses_to_delete(&up(lab, &beside, &["--check"], 2), "third/news", 30081);
    replaces(&variables(&[&second], "plain.json"), "service plain");
    replaces(&variables(&[&second, &first], ""), "-n first service blog");

    // A port that an earlier entry frees in the same run is no clash.
    let shifted = [entry("second", "port: 30084"), entry("first", "port: 30082")];
    up_online(lab, &variables(&[&shifted[0], &shifted[1]], ""), 0);
}

pub(super) fn errors_have_a_remedy(lab: &Lab) {
    write(lab, "base/kustomization.yaml", "helmCharts: [{name: edge}]");
    write(lab, "built/kustomization.yaml", "resources: [../base]");
    let registry = Mirror::start(lab.dir.path()).url.replace("https", "oci");
    let check = |variables: &str, code, expected| {
        assert_contains(&up_online(lab, variables, code), expected);
    };
    crate::scenarios![
        check(&chart("a", &format!("repo: '{registry}', version: 1.0.0")), 2, "/shop:1.0.0"),
        check("manifests: [built]", 5, "to the variable `charts`"),
        check(&chart("a", "values: {b: 'in {{namespace}}'}"), 5, "`charts[0].values.b`"),
        check(&chart("a", "values: {b: '{{ pod }}'}"), 5, "!unsafe"),
    ];
}

pub(super) fn a_release_with_foreign_data_is_kept(lab: &Lab) {
    up(lab, &chart("vault", "values: {phrase: a}"), &[], 0);
    kubectl(lab, r#"-n charts patch secret vault -p '{"stringData":{"key":"b"}}'"#);
    assert_contains(&up(lab, "charts: []", &[], 0), "data that kubectl-patch has written");
    get(lab, "-n charts secret vault");
}

pub(super) fn a_claim_that_is_a_hook_is_not_recreated(lab: &Lab) {
    let mut hook = claim("hooked");
    hook["metadata"]["annotations"] = json!({ "helm.sh/hook": "pre-install,pre-upgrade" });
    write_chart(lab, "hooked", &hook.to_string());
    shell(lab, "./helm install hooked hooked -n kube-system");
    let output =
        up(lab, "helm_binary: helm, charts: [{name: hooked, chart: hooked, adopt: true}]", &[], 2);
    assert_contains(&output, "would delete PersistentVolumeClaim kube-system/hooked");
}
