//! A team's way of working: reviewed plans, personal credentials and the audit log.

use std::process::Output;
use std::sync::OnceLock;

use crate::support::kubernetes::{self, VERSION, kubectl, try_kubectl_with};
use crate::support::{Lab, prerequisites, shown, wait_for};

const BEN: &str = "      - {name: ben, role: edit, namespaces: [default]}\n";
const CLEO: &str = "      - {name: cleo, role: view}\n";
const OTHERS: &str = "    cluster_users:\n      - {name: prometheus, role: metrics}\n";

fn write_banner(lab: &Lab, text: &str) {
    let manifest = format!(
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: banner}}\ndata: {{text: {text}}}\n---\n\
         apiVersion: v1\nkind: Secret\nmetadata: {{name: login}}\nstringData: {{password: hunter2-{text}}}\n"
    );
    std::fs::write(lab.dir.path().join("banner.yaml"), manifest).unwrap();
}

/// Writes a new credential of `user` to the file `name`.
fn issue(lab: &Lab, user: &str, name: &str, more: &[&str]) {
    lab.ok([
        &["kubeconfig", "-i", lab.inventory_path(), "--user", user, "--file", name, "--switch"],
        more,
    ]
    .concat());
}

fn kubectl_as(lab: &Lab, name: &str, line: &str) -> Output {
    try_kubectl_with(lab, &lab.dir.path().join(name), line)
}

#[track_caller]
fn allowed(lab: &Lab, name: &str, line: &str) -> String {
    let output = kubectl_as(lab, name, line);
    assert!(output.status.success(), "{name}: {line}: {}", shown(&output));
    shown(&output)
}

fn is_refused(lab: &Lab, name: &str, line: &str) -> bool {
    let text = shown(&kubectl_as(lab, name, line)).to_lowercase();
    ["forbidden", "unauthorized", "must be logged in"].iter().any(|word| text.contains(word))
}

/// The steps share one control plane, which takes long to start.
#[test]
#[ignore = "needs Kubernetes and Helm: run `cargo xtask test`"]
fn only_reviewed_plans_are_applied_and_revoked_access_never_returns() {
    let lab = &Lab::new(1, 0);
    lab.add_vars(&format!(
        "{}    cluster_hardened: true\n    manifests: [banner.yaml]\n{OTHERS}{BEN}{CLEO}",
        kubernetes::variables(VERSION)
    ));
    write_banner(lab, "open");
    lab.up(&[]);
    for user in ["ben", "cleo", "prometheus"] {
        issue(lab, user, user, &[]);
    }
    crate::scenarios![
        each_role_has_its_limits(lab),
        a_plan_outlasts_unrelated_changes_but_no_hotfix(lab),
        a_plan_deletes_nothing_that_another_checkout_has_added(lab),
        a_plan_overwrites_no_hotfix_in_a_chart(lab),
        a_leaked_credential_is_replaced_alone(lab),
        doctor_reports_a_credential_that_expires(lab),
        a_person_who_has_left_stays_out(lab),
        a_rollback_brings_back_no_access(lab),
    ];
}

fn each_role_has_its_limits(lab: &Lab) {
    assert!(!std::fs::read_to_string(lab.dir.path().join("cleo")).unwrap().contains("client-key"));
    // The controller manager fills `view` and `edit`. Without a kubelet, `up` does not wait for it.
    for (name, line) in [("cleo", "get nodes,configmaps -A"), ("ben", "get secret login")] {
        wait_for(line, || kubectl_as(lab, name, line).status.success().then_some(()));
    }
    assert!(allowed(lab, "prometheus", "get --raw /metrics").contains("apiserver_"));
    assert!(allowed(lab, "prometheus", "get --raw /metrics/etcd").contains("etcd_server_"));
    for (name, line) in [
        ("cleo", "get secret login"),
        ("cleo", "create configmap own"),
        ("cleo", "get --raw /metrics/etcd"),
        ("ben", "get configmaps -n kube-system"),
        ("prometheus", "get configmaps"),
    ] {
        assert!(is_refused(lab, name, line), "{name}: {line}");
    }
}

fn a_plan_outlasts_unrelated_changes_but_no_hotfix(lab: &Lab) {
    let (save, apply) = (["--save-plan", "plan.md"], ["--plan", "plan.md"]);
    let banner = || kubectl(lab, "get configmap banner -o jsonpath={.data.text}");
    write_banner(lab, "sale");
    lab.refused("up", &save, 7);
    let plan = std::fs::read_to_string(lab.dir.path().join("plan.md")).unwrap();
    assert!(plan.contains("text: sale") && !plan.contains("hunter2"), "{plan}");
    allowed(lab, "ben", r#"patch configmap banner -p '{"data": {"text": "closed"}}'"#);
    let refusal = lab.refused("up", &apply, 8);
    assert!(refusal.contains("ben changed ConfigMap") && banner() == "closed", "{refusal}");

    lab.refused("up", &save, 7);
    write_banner(lab, "unreviewed");
    lab.refused("up", &apply, 8);
    write_banner(lab, "sale");
    allowed(lab, "ben", "create configmap unrelated");
    lab.up(&apply);
    assert_eq!(banner(), "sale");

    let history = lab.ok(["audit", "cm/banner", "-i", lab.inventory_path()]);
    assert!(history.contains("ben") && history.contains("k3sup-rs up"), "{history}");
    let log = std::fs::read_to_string(lab.host_dir("server1").join("var/log/kube-audit.log"));
    let log = log.unwrap();
    assert!(log.contains("secrets/login") && !log.contains("hunter2") && !log.contains("aHVudGVy"));
}

fn a_plan_deletes_nothing_that_another_checkout_has_added(lab: &Lab) {
    write_banner(lab, "winter");
    lab.refused("up", &["--save-plan", "plan.md"], 7);
    let added = "{apiVersion: v1, kind: ConfigMap, metadata: {name: hotfix}}";
    std::fs::write(lab.dir.path().join("hotfix.yaml"), added).unwrap();
    write_banner(lab, "sale");
    lab.up(&["-e", r#"{"manifests": ["banner.yaml", "hotfix.yaml"]}"#]);
    write_banner(lab, "winter");
    let refusal = lab.refused("up", &["--plan", "plan.md"], 8);
    assert!(refusal.contains("delete ConfigMap hotfix") && refusal.contains(" ran `"), "{refusal}");
    kubectl(lab, "get configmap hotfix");

    lab.up(&[]);
    let history = lab.ok(["audit", "cm/hotfix", "-i", lab.inventory_path()]);
    let deletions = history.lines().filter(|line| line.contains(" delete "));
    assert!(deletions.count() == 1 && !history.contains("system:admin"), "{history}");
}

fn a_plan_overwrites_no_hotfix_in_a_chart(lab: &Lab) {
    let chart = lab.dir.path().join("hello");
    std::fs::create_dir_all(chart.join("templates")).unwrap();
    std::fs::write(chart.join("Chart.yaml"), "{apiVersion: v2, name: hello, version: 1.0.0}")
        .unwrap();
    let template = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: hello}\ndata: {text: '{{ .Values.text }}'}\n";
    std::fs::write(chart.join("templates/hello.yaml"), template).unwrap();
    lab.add_vars(&format!(
        "    helm_binary: {}\n    charts: [{{name: hello, chart: ./hello, namespace: default, values: {{text: hi}}}}]\n",
        prerequisites::tool("K3SUP_TEST_HELM", "helm/bin/helm").display()
    ));
    lab.up(&[]);
    lab.replace_in_inventory("text: hi", "text: ho");
    lab.refused("up", &["--save-plan", "plan.md"], 7);
    allowed(lab, "ben", r#"patch configmap hello -p '{"data": {"text": "hotfix"}}'"#);
    let refusal = lab.refused("up", &["--plan", "plan.md"], 8);
    assert!(refusal.contains("ben changed ConfigMap default/hello"), "{refusal}");
    lab.refused("up", &["--save-plan", "plan.md"], 7);
    lab.up(&["--plan", "plan.md"]);
}

fn a_leaked_credential_is_replaced_alone(lab: &Lab) {
    std::fs::rename(lab.dir.path().join("ben"), lab.dir.path().join("leaked")).unwrap();
    issue(lab, "ben", "ben", &["--replace"]);
    wait_for("the refusal", || is_refused(lab, "leaked", "get configmaps").then_some(()));
    allowed(lab, "ben", "get configmaps");
    allowed(lab, "cleo", "get configmaps");
    let history = lab.ok(["audit", "sa/ben", "-n", "k3sup-users", "-i", lab.inventory_path()]);
    let mut deletions = history.lines().filter(|line| line.contains(" delete "));
    assert!(deletions.next().unwrap().contains("k3sup-rs kubeconfig"), "{history}");
}

fn doctor_reports_a_credential_that_expires(lab: &Lab) {
    let report = || shown(&lab.run(["doctor", "-i", lab.inventory_path()]));
    let expiry = "-n k3sup-users get serviceaccount prometheus -o jsonpath={.metadata.annotations}";
    assert!(kubectl(lab, expiry).contains("expires"), "`up` keeps the time");
    let past = "k3sup-rs/expires=2020-01-01T00:00:00Z";
    kubectl(lab, &format!("-n k3sup-users annotate --overwrite serviceaccount cleo {past}"));
    let text = report();
    assert!(text.contains("cleo has expired") && text.contains("kubeconfig --user cleo"), "{text}");
    issue(lab, "cleo", "cleo", &[]);
    assert!(!report().contains("credential of"));
}

/// Runs `restore`, while the credential in the file `name` must never work.
fn restore_without(lab: &Lab, name: &str, arguments: &[&str]) -> String {
    let output = OnceLock::new();
    std::thread::scope(|scope| {
        scope.spawn(|| output.set(shown(&lab.operate(&[&["restore"], arguments].concat()))));
        while output.get().is_none() {
            let request = "get --raw /api/v1/namespaces/default/configmaps --request-timeout 5s";
            assert!(!kubectl_as(lab, name, request).status.success(), "during the restore");
        }
    });
    output.into_inner().unwrap()
}

fn a_rollback_brings_back_no_access(lab: &Lab) {
    lab.replace_in_inventory(BEN, "");
    lab.up(&[]);
    let output = restore_without(lab, "ben", &["--rollback"]);
    assert!(output.contains("withdrew the restored access of ben"), "{output}");
    assert!(is_refused(lab, "ben", "get configmaps"));
}

fn a_person_who_has_left_stays_out(lab: &Lab) {
    let saved = lab.ok(["snapshot", "save", "-i", lab.inventory_path(), "--name", "with-cleo"]);
    let snapshot = saved.split([' ', '\n', '/']).find(|it| it.starts_with("with-cleo-")).unwrap();
    lab.replace_in_inventory(CLEO, "");
    lab.up(&[]);
    assert!(is_refused(lab, "cleo", "get configmaps"));
    issue(lab, "prometheus", "replaced", &["--replace"]);

    let output = restore_without(lab, "cleo", &["--snapshot", snapshot]);
    assert!(output.contains("withdrew the restored access of cleo, prometheus"), "{output}");
    assert!(
        is_refused(lab, "cleo", "get configmaps") && is_refused(lab, "leaked", "get configmaps")
    );
    // Without a binding, the token is useless even while an API server remembers it.
    assert_eq!(kubectl(lab, "get clusterrolebindings -l k3sup-rs/user -o name"), "");
    wait_for("Ben's access", || {
        kubectl_as(lab, "ben", "get configmaps").status.success().then_some(())
    });

    lab.replace_in_inventory(BEN, &format!("{BEN}{CLEO}"));
    lab.up(&[]);
    issue(lab, "cleo", "namesake", &[]);
    allowed(lab, "namesake", "get configmaps");
    wait_for("the refusal", || is_refused(lab, "cleo", "get configmaps").then_some(()));
}
