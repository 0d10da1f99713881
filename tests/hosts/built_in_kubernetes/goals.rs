//! `up` answers for what it deploys, and an upgrade is undone by its advice.

use std::process::Stdio;

use serde_json::{Value as Json, json};

use super::cluster::{Cluster, HOSTS};
use super::volumes::{apply, host_volume};
use crate::late_disks::AFTER_THE_BOOT;
use crate::pods::IMAGE;
use crate::support::kubernetes::{self, OLDER_VERSION, VERSION, advised_kubectl};
use crate::support::{prerequisites, wait_for};

const IMPATIENT: [&str; 2] = ["-e", "manifests_timeout=12"];

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn deployments_serve_or_fail() {
    run_deployment_scenarios(&mut Cluster::boot(VERSION, &HOSTS[..1]));
}

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn disks_are_required_and_an_upgrade_is_undone() {
    let mut cluster = Cluster::boot(OLDER_VERSION, &HOSTS[..1]);
    let programs = kubernetes::programs(VERSION);
    run_data_scenarios(&mut cluster, programs.to_str().unwrap(), [OLDER_VERSION, VERSION]);
    the_advice_for_an_offline_rollback_undoes_the_upgrade(&mut cluster);
}

/// The first change is that of a late DHCP lease, after which no command is run.
#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn coredns_follows_the_name_servers_of_its_host() {
    let cluster = &mut Cluster::boot(VERSION, &HOSTS[..1]);
    let wait_until_used = |cluster: &Cluster, address: &str| {
        wait_for(&format!("CoreDNS to use {address}"), || {
            let files =
                "for it in $(pgrep -x coredns); do cat /proc/$it/root/etc/resolv.conf; done; true";
            (cluster.fleet.on("server1", files) == format!("nameserver {address}")).then_some(())
        });
    };
    cluster.fleet.on("server1", ": >/etc/resolv.conf");
    up(cluster, &[settings("")], &[], 0);
    wait_until_used(cluster, "10.77.0.11");
    cluster.fleet.on("server1", "echo nameserver 10.77.0.1 >/etc/resolv.conf");
    wait_until_used(cluster, "10.77.0.1");
    cluster.fleet.on("server1", "echo nameserver 10.77.0.2 >/etc/lan.conf");
    cluster.fleet.common =
        cluster.fleet.common.replace("config: {", r#"config: {"resolv-conf": "/etc/lan.conf", "#);
    up(cluster, &[settings("")], &[], 0);
    wait_until_used(cluster, "10.77.0.2");
}

/// Runs the scenarios about what `up` deploys, on one server.
pub fn run_deployment_scenarios(cluster: &mut Cluster) {
    crate::scenarios![
        healthy_deployments_raise_no_alarm(cluster),
        a_wrong_probe_fails_every_run_until_it_is_accepted(cluster),
        an_invalid_image_is_not_awaited_and_a_crash_shows_its_log(cluster),
        a_corrected_image_replaces_the_pod_of_a_stateful_set(cluster),
        a_failure_ends_with_its_exemption_or_its_manifest(cluster),
        a_removed_field_that_no_dry_run_shows_starts_a_rollout(cluster),
        a_port_that_no_longer_matches_its_service_fails(cluster),
        a_port_that_closes_beside_an_open_one_fails_every_run(cluster),
        a_workload_keeps_its_namespace_until_it_serves_in_the_next(cluster),
        a_worker_that_shares_a_service_fails_until_either_advice_is_followed(cluster),
        a_daemon_set_that_has_lost_its_nodes_fails_every_run(cluster),
        a_service_that_has_lost_its_pods_fails_every_run(cluster),
        the_advice_for_a_service_without_a_selector_connects_it(cluster),
        the_advice_for_a_taken_host_port_completes_the_rollout(cluster),
        the_advice_for_localhost_and_a_missed_edit_opens_the_service(cluster),
        the_advice_for_a_missed_edit_replaces_a_pod_with_a_host_port(cluster),
        the_advice_for_a_failed_job_runs_it_again(cluster),
        the_advice_of_a_restore_gives_pods_the_restored_settings(cluster),
        the_advice_for_leaked_addresses_keeps_those_of_running_pods(cluster),
        the_advice_for_a_lost_bridge_reconnects_the_pods(cluster),
        a_rollout_whose_next_pod_cannot_start_is_refused(cluster),
        a_later_failure_is_only_counted(cluster),
        start_waits_for_the_ports_and_names_a_closed_service(cluster),
        the_hint_of_kubeconfig_reaches_the_cluster(cluster),
    ];
}

/// Runs the scenarios that protect data, on one server, which is upgraded to `release` at the end. `versions` are
/// those before and after.
pub fn run_data_scenarios(cluster: &mut Cluster, release: &str, versions: [&str; 2]) {
    crate::scenarios![
        the_disks_of_local_volumes_are_required_at_boot(cluster),
        the_advice_for_a_deleted_claim_keeps_its_files(cluster),
        the_advice_for_a_taken_volume_moves_its_files(cluster),
        a_service_does_not_take_the_port_of_ssh(cluster),
        the_advice_for_a_downgrade_undoes_the_upgrade(cluster, release, versions),
    ];
}

/// Follows the advice of `doctor` for an application with one replica, on a cluster with several nodes.
pub fn the_advice_on_replicas_ends_the_warning(cluster: &mut Cluster) {
    let objects = |replicas: u32| {
        let lonely = workload("Deployment", "lonely", |it| {
            it["replicas"] = json!(replicas);
            it["template"]["spec"]["topologySpreadConstraints"] = json!([{
                "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
                "labelSelector": it["selector"],
            }]);
        });
        [lonely, service("lonely", 8080)]
    };
    let mut report_with = |replicas: u32| {
        apply(cluster, &objects(replicas));
        cluster.wait_for_replicas("lonely", &replicas.to_string());
        cluster.run("doctor", &["--output", "json"]).1
    };
    assert_has(&report_with(1), "run two or more replicas, and spread them");
    let report = report_with(2);
    assert!(!report.contains("default/lonely"), "{report}");
    cluster.kubectl("delete deployment,service lonely");
}

fn object(version: &str, kind: &str, name: &str, spec: Json) -> Json {
    let mut object = json!({ "apiVersion": version, "kind": kind, "metadata": { "name": name } });
    object["spec"] = spec;
    object
}

fn pod(script: &str) -> Json {
    let container = json!({ "name": "app", "image": IMAGE, "command": ["sh", "-c", script] });
    json!({ "terminationGracePeriodSeconds": 1, "containers": [container] })
}

/// Returns a web server with one replica, after `edit` has changed its `spec`.
fn workload(kind: &str, name: &str, edit: impl FnOnce(&mut Json)) -> Json {
    let (labels, mut pod) = (json!({ "app": name }), pod("httpd -f -p 8080 -h /"));
    pod["containers"][0]["readinessProbe"] = json!({ "httpGet": { "path": "/index.html", "port": 8080 }, "periodSeconds": 1, "timeoutSeconds": 10 });
    let template = json!({ "metadata": { "labels": labels }, "spec": pod });
    let mut spec = json!({ "selector": { "matchLabels": labels }, "template": template });
    edit(&mut spec);
    object("apps/v1", kind, name, spec)
}

fn container(spec: &mut Json) -> &mut Json {
    &mut spec["template"]["spec"]["containers"][0]
}

fn lose_image(spec: &mut Json) {
    container(spec)["image"] = json!("k3sup.test/missing:1");
    container(spec)["imagePullPolicy"] = json!("Never");
}

/// Returns a claim for the volume of the same `name`.
fn claim_for(name: &str) -> Json {
    let resources = json!({ "requests": { "storage": "1Mi" } });
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "storageClassName": "", "volumeName": name, "resources": resources });
    object("v1", "PersistentVolumeClaim", name, spec)
}

/// Returns an edit of a [`workload`] that mounts `claim` at /data.
fn mount(claim: &str) -> impl FnOnce(&mut Json) {
    move |spec| {
        spec["template"]["spec"]["volumes"] =
            json!([{ "name": "data", "persistentVolumeClaim": { "claimName": claim } }]);
        container(spec)["volumeMounts"] = json!([{ "name": "data", "mountPath": "/data" }]);
    }
}

fn service(name: &str, target: u16) -> Json {
    let ports = json!([{ "port": 80, "targetPort": target }]);
    object("v1", "Service", name, json!({ "selector": { "app": name }, "ports": ports }))
}

fn write_manifest(cluster: &Cluster, objects: &[Json]) {
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": objects });
    std::fs::write(cluster.file("web.yaml"), list.to_string()).unwrap();
}

/// Runs `up` with `objects` as the manifests, and returns its output.
#[track_caller]
fn up(cluster: &mut Cluster, objects: &[Json], options: &[&str], code: i32) -> String {
    write_manifest(cluster, objects);
    let (actual, output) = cluster.run("up", options);
    assert_eq!(actual, Some(code), "{output}");
    output
}

#[track_caller]
fn assert_has(output: &str, expected: &str) {
    assert!(output.contains(expected), "expected `{expected}` in {output}");
}

/// Returns the `ConfigMap` `settings` with the variable `VALUE`.
fn settings(value: &str) -> Json {
    let metadata = json!({ "name": "settings" });
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": { "VALUE": value } })
}

/// Returns a pod whose `script` gets the variable of [`settings`].
fn pod_with_settings(script: &str) -> Json {
    let mut pod = pod(script);
    pod["containers"][0]["envFrom"] = json!([{ "configMapRef": { "name": "settings" } }]);
    pod
}

fn healthy_deployments_raise_no_alarm(cluster: &mut Cluster) {
    let objects = |revision: &str| {
        let of = |kind, name, edit: &dyn Fn(&mut Json)| {
            workload(kind, name, |spec| {
                spec["template"]["metadata"]["annotations"] = json!({ "revision": revision });
                edit(spec);
            })
        };
        let job = |script| {
            let mut pod = pod(script);
            pod["restartPolicy"] = json!("Never");
            json!({ "template": { "spec": pod } })
        };
        let target = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "name": "scaled" });
        let scaling = json!({ "scaleTargetRef": target, "minReplicas": 2, "maxReplicas": 3 });
        let schedule = json!({ "schedule": "* * * * *", "suspend": true, "jobTemplate": { "spec": job("true") } });
        vec![
            of("Deployment", "slow", &|it| {
                container(it)["command"][2] = json!("sleep 15; httpd -f -p 8080 -h /");
            }),
            service("slow", 8080),
            of("Deployment", "zero", &|it| it["replicas"] = json!(0)),
            service("zero", 8080),
            of("Deployment", "scaled", &|_| {}),
            object("autoscaling/v2", "HorizontalPodAutoscaler", "scaled", scaling),
            object("batch/v1", "CronJob", "suspended", schedule),
            of("Deployment", "paused", &|it| it["paused"] = json!(true)),
            of("StatefulSet", "manual", &|it| it["updateStrategy"] = json!({ "type": "OnDelete" })),
            of("StatefulSet", "canary", &|it| {
                it["updateStrategy"] = json!({ "rollingUpdate": { "partition": 1 } });
            }),
            service("operator", 8080),
            object(
                "v1",
                "Service",
                "outside",
                json!({ "type": "ExternalName", "externalName": "a.test" }),
            ),
            of("DaemonSet", "everywhere", &|_| {}),
            of("DaemonSet", "nowhere", &|it| {
                it["template"]["spec"]["nodeSelector"] = json!({ "gpu": "yes" });
            }),
            object("batch/v1", "Job", "short", job("true")),
            object("batch/v1", "Job", "long", job("sleep 3600")),
        ]
    };
    for revision in ["1", "2"] {
        let output = up(cluster, &objects(revision), &[], 0);
        assert_has(&output, "applications serve (not Deployment default/paused).");
        assert_eq!(
            cluster.kubectl(
                "get deployment slow -o jsonpath={.status.replicas}{.status.readyReplicas}"
            ),
            "11"
        );
        assert_eq!(
            cluster.kubectl("-n kube-system get configmap k3sup-rs-rollouts --ignore-not-found"),
            ""
        );
    }
}

fn an_invalid_image_is_not_awaited_and_a_crash_shows_its_log(cluster: &mut Cluster) {
    let with = |field: &str, value: Json| {
        [
            workload("Deployment", "broken", |it| container(it)[field] = value),
            service("broken", 8080),
        ]
    };
    let invalid = with("image", json!("test/App:1"));
    assert_has(&up(cluster, &invalid, &["-e", "manifests_timeout=3600"], 2), "InvalidImageName");
    let crashing = with("command", json!(["sh", "-c", "echo no database; exit 1"]));
    assert_has(&up(cluster, &crashing, &IMPATIENT, 2), "\n  | no database\n");
    cluster.kubectl("delete deployment,service broken");
}

fn a_wrong_probe_fails_every_run_until_it_is_accepted(cluster: &mut Cluster) {
    up(cluster, &[workload("Deployment", "web", |_| {})], &[], 0);
    let wrong = [workload("Deployment", "web", |it| {
        container(it)["readinessProbe"]["httpGet"]["path"] = json!("/wrong");
    })];
    for _ in 0..2 {
        let output = up(cluster, &wrong, &IMPATIENT, 2);
        assert_has(&output, "Deployment default/web still runs its previous revision");
        assert_has(&output, "statuscode: 404");
    }
    assert_has(&up(cluster, &wrong, &["--check"], 0), "a rollout is unfinished");
    assert_has(&up(cluster, &wrong, &["--keep-changes"], 0), "the change is kept");
    up(cluster, &wrong, &[], 0);
}

fn a_corrected_image_replaces_the_pod_of_a_stateful_set(cluster: &mut Cluster) {
    let output = up(cluster, &[workload("StatefulSet", "db", lose_image)], &IMPATIENT, 2);
    assert_has(&output, "StatefulSet default/db has no ready pod (ErrImageNeverPull");
    let output = up(cluster, &[workload("StatefulSet", "db", |_| {})], &[], 0);
    assert_has(&output, "deleted the pod db-0");
    assert_eq!(cluster.kubectl("get statefulset db -o jsonpath={.status.readyReplicas}"), "1");
}

fn a_failure_ends_with_its_exemption_or_its_manifest(cluster: &mut Cluster) {
    let db = workload("StatefulSet", "db", |_| {});
    let objects = [db.clone(), service("db", 8081), workload("Deployment", "later", lose_image)];
    let output = up(cluster, &objects, &IMPATIENT, 2);
    assert_has(&output, "Service default/db accepts no connection");
    assert_has(&output, "`manifests_no_wait: [default/db, default/later]`");
    let objects = [db, workload("Deployment", "later", lose_image)];
    let output = up(cluster, &objects, &["-e", "manifests_no_wait=default/later"], 0);
    assert_has(&output, "(not Deployment default/later).");
}

fn a_removed_field_that_no_dry_run_shows_starts_a_rollout(cluster: &mut Cluster) {
    // The pod serves only with the account `reader`, or with a host name of its own.
    let with = |name: &str, field: Option<&str>| {
        workload("Deployment", name, |it| {
            let script =
                "[ $ACCOUNT = reader -o $HOSTNAME = reader ] && httpd -f -p 8080 -h / || sleep 999";
            let account = json!({ "fieldRef": { "fieldPath": "spec.serviceAccountName" } });
            container(it)["command"][2] = json!(script);
            container(it)["env"] = json!([{ "name": "ACCOUNT", "valueFrom": account }]);
            if let Some(field) = field {
                it["template"]["spec"][field] = json!("reader");
            }
        })
    };
    let reader =
        json!({ "apiVersion": "v1", "kind": "ServiceAccount", "metadata": { "name": "reader" } });
    up(cluster, &[reader.clone(), with("account", Some("serviceAccountName"))], &[], 0);
    apply(cluster, &[with("by-hand", Some("hostname"))]);
    let objects = [reader, with("account", None), with("by-hand", None)];
    let output = up(cluster, &objects, &IMPATIENT, 2);
    assert_has(&output, "`manifests_no_wait: [default/account, default/by-hand]`");
    cluster.kubectl("delete deployment by-hand");
}

fn a_port_that_no_longer_matches_its_service_fails(cluster: &mut Cluster) {
    let objects = |name: &str, port: u16| {
        let mut blog = workload("Deployment", "blog", |it| {
            container(it)["command"][2] = json!(format!("httpd -f -p {port} -h /"));
            container(it)["readinessProbe"]["httpGet"]["port"] = json!(port);
        });
        blog["metadata"]["name"] = json!(name);
        [blog, service("blog", 8080)]
    };
    up(cluster, &objects("old", 8080), &[], 0);
    let output = up(cluster, &objects("new", 9090), &IMPATIENT, 2);
    assert_has(&output, "the new Deployment default/new accepts no connection for port 80");
    assert_eq!(cluster.kubectl("get deployment old -o jsonpath={.status.readyReplicas}"), "1");
    up(cluster, &objects("new", 8080), &[], 0);
    for _ in 0..2 {
        let output = up(cluster, &objects("new", 9090), &IMPATIENT, 2);
        assert_has(&output, "Service default/blog accepts no connection");
    }
}

fn a_port_that_closes_beside_an_open_one_fails_every_run(cluster: &mut Cluster) {
    // Nothing has ever listened behind port 82.
    let objects = |target: Option<u16>| {
        let mut service = service("wiki", 8080);
        let ports = [(80, target), (81, Some(8080)), (82, Some(9000))].into_iter();
        service["spec"]["ports"] = ports
            .filter_map(|(port, target)| {
                Some(json!({ "name": format!("p{port}"), "port": port, "targetPort": target? }))
            })
            .collect();
        [workload("Deployment", "wiki", |_| {}), service]
    };
    up(cluster, &objects(Some(8080)), &[], 0);
    // The port is corrected, or given up. The second time, another failure ends the run that closes it.
    let lost = workload("Deployment", "lost", lose_image);
    for (other, correction) in [(None, Some(8080)), (Some(lost), None)] {
        for other in [other, None] {
            let all: Vec<_> = objects(Some(8000)).into_iter().chain(other).collect();
            let output = up(cluster, &all, &IMPATIENT, 2);
            assert_has(&output, ":80 (connection refused); check its `targetPort`");
        }
        up(cluster, &objects(correction), &[], 0);
    }
}

/// Returns the namespace `name`, followed by `objects` within it.
fn in_namespace(name: &str, objects: &[Json]) -> Vec<Json> {
    let mut all = objects.to_vec();
    for object in &mut all {
        object["metadata"]["namespace"] = json!(name);
    }
    all.insert(0, json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name } }));
    all
}

fn a_workload_keeps_its_namespace_until_it_serves_in_the_next(cluster: &mut Cluster) {
    let (working, broken) =
        ([workload("Deployment", "wiki", |_| {})], [workload("Deployment", "wiki", lose_image)]);
    let old = "-n team get deployment wiki --ignore-not-found -o jsonpath={.status.readyReplicas}";
    up(cluster, &in_namespace("team", &working), &[], 0);
    for _ in 0..2 {
        up(cluster, &in_namespace("public", &broken), &IMPATIENT, 2);
        assert_eq!(cluster.kubectl(old), "1");
    }
    up(cluster, &in_namespace("public", &working), &[], 0);
    assert_eq!(cluster.kubectl(old), "");
}

fn a_worker_that_shares_a_service_fails_until_either_advice_is_followed(cluster: &mut Cluster) {
    let with_role = |role: &str, script: &str| {
        workload("Deployment", role, |it| {
            let labels = json!({ "app": "shop", "role": role });
            it["selector"]["matchLabels"] = labels.clone();
            it["template"] = json!({ "metadata": { "labels": labels }, "spec": pod(script) });
        })
    };
    let mut objects = [
        service("shop", 8080),
        with_role("http", "httpd -f -p 8080 -h /"),
        with_role("worker", "sleep 3600"),
    ];
    up(cluster, &objects[..2], &[], 0);
    let output = up(cluster, &objects, &IMPATIENT, 2);
    let finding = "Deployment default/worker refuses its share of the connections to port 80";
    assert_has(&output, finding);
    assert_has(&cluster.run("doctor", &["--output", "json"]).1, finding);
    objects[0]["spec"]["selector"]["role"] = json!("http");
    up(cluster, &objects, &[], 0);
    assert!(!cluster.run("doctor", &["--output", "json"]).1.contains(finding));

    objects[0] = service("shop", 8080);
    objects[2]["spec"]["template"]["metadata"]["annotations"] = json!({ "revision": "2" });
    assert_has(&up(cluster, &objects, &IMPATIENT, 2), "give the workload other labels");
    let labels = json!({ "role": "worker" });
    objects[2]["spec"]["selector"]["matchLabels"] = labels.clone();
    objects[2]["spec"]["template"]["metadata"]["labels"] = labels;
    cluster.kubectl("delete deployment worker");
    up(cluster, &objects, &[], 0);
    assert!(!cluster.run("doctor", &["--output", "json"]).1.contains(finding));
}

/// This is no scenario for K3s, because the test hosts lack the image with which K3s installs charts.
#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn a_closed_port_of_a_chart_fails_every_run() {
    let cluster = &mut Cluster::boot(VERSION, &HOSTS[..1]);
    let helm = prerequisites::tool("K3SUP_TEST_HELM", "helm/bin/helm");
    std::fs::create_dir_all(cluster.file("docs/templates")).unwrap();
    let templated = service("docs", 1234).to_string().replace("1234", " {{ .Values.port }} ");
    for (name, text) in [
        ("Chart.yaml", "{apiVersion: v2, name: docs, version: 1.0.0}".to_owned()),
        ("templates/pods.yaml", workload("Deployment", "docs", |_| {}).to_string()),
        ("templates/service.yaml", templated),
    ] {
        std::fs::write(cluster.file(&format!("docs/{name}")), text).unwrap();
    }
    let common = cluster.fleet.common.clone();
    let mut run = |port: u16, options: &[&str], code| {
        let charts = json!([{ "name": "docs", "chart": "docs", "values": { "port": port } }]);
        cluster.fleet.common =
            format!("{common}    helm_binary: {}\n    charts: {charts}\n", helm.display());
        up(cluster, &[settings("")], options, code)
    };
    run(8080, &[], 0);
    for _ in 0..2 {
        assert_has(&run(80, &IMPATIENT, 2), "Service kube-system/docs accepts no connection");
    }
    run(8080, &[], 0);

    let misspelt = service("docs", 8080).to_string().replace(r#""app":"docs""#, r#""app":"dcos""#);
    std::fs::write(cluster.file("docs/templates/service.yaml"), misspelt).unwrap();
    assert_has(&up(cluster, &[settings("")], &[], 2), "the new one matches no ready pod");
    let selector = "-n kube-system get service docs -o jsonpath={..selector.app}";
    assert_eq!(cluster.kubectl(selector), "docs");

    let mut successor = workload("Deployment", "dcos", |it| {
        container(it)["readinessProbe"]["initialDelaySeconds"] = json!(5);
    });
    successor["metadata"]["namespace"] = json!("kube-system");
    up(cluster, &[successor], &[], 0);
    assert_eq!(cluster.kubectl(selector), "dcos");
}

fn a_daemon_set_that_has_lost_its_nodes_fails_every_run(cluster: &mut Cluster) {
    let on = |node: &str| {
        [workload("DaemonSet", "radio", |it| {
            it["template"]["spec"]["nodeSelector"] = json!({ "kubernetes.io/hostname": node });
        })]
    };
    up(cluster, &on("server1"), &[], 0);
    up(cluster, &on("server-1"), &IMPATIENT, 2);
    assert_has(&up(cluster, &on("server-1"), &IMPATIENT, 2), "default/radio has lost its pods");
    up(cluster, &on("server1"), &[], 0);
}

fn a_service_that_has_lost_its_pods_fails_every_run(cluster: &mut Cluster) {
    let objects = |tier: &str, replicas: u32| {
        let mut forum = service("forum", 8080);
        forum["spec"]["selector"]["tier"] = json!("front");
        let pods = workload("Deployment", "forum", |it| {
            it["replicas"] = json!(replicas);
            it["template"]["metadata"]["labels"]["tier"] = json!(tier);
        });
        [forum, pods]
    };
    let assert_fails = |cluster: &mut Cluster| {
        let output = up(cluster, &objects("web", 1), &IMPATIENT, 2);
        assert_has(&output, "Service default/forum has lost its pods");
    };
    // The first failing run also prunes an object of the same namespace.
    up(cluster, &[&objects("front", 1)[..], &[settings("")]].concat(), &[], 0);
    assert_fails(cluster);
    assert_fails(cluster);
    up(cluster, &objects("front", 0), &[], 0);
    up(cluster, &objects("front", 1), &[], 0);

    write_manifest(cluster, &objects("web", 1));
    let mut run = cluster.fleet.command(&["up", "--yes", "-i", &cluster.fleet.inventory()]);
    let mut run = run.stdout(Stdio::null()).spawn().unwrap();
    cluster.wait_for_output("get deployment forum -o jsonpath={..template..tier}", "web");
    run.kill().unwrap();
    run.wait().unwrap();
    cluster.kubectl("rollout status deployment/forum");
    assert_fails(cluster);
    up(cluster, &objects("front", 1), &[], 0);
}

fn the_advice_for_a_service_without_a_selector_connects_it(cluster: &mut Cluster) {
    const ADDRESS: &str = "10.43.0.93";
    let pods = workload("Deployment", "legacy", |_| {});
    let mut legacy = service("legacy", 8080);
    legacy["spec"]["clusterIP"] = json!(ADDRESS);
    up(cluster, &[pods.clone(), legacy.clone()], &[], 0);
    let pod = cluster.kubectl("get pods -l app=legacy -o jsonpath={..status.podIP}");
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": { "name": "own", "labels": { "kubernetes.io/service-name": "legacy" } },
        "ports": [{ "name": "http", "port": 8080 }], "endpoints": [{ "addresses": [pod] }],
    });
    legacy["spec"].as_object_mut().unwrap().remove("selector");
    let mut objects = [pods, legacy, slice];
    let output = up(cluster, &objects, &IMPATIENT, 2);
    cluster.kubectl(advised_kubectl(&output, "delete endpointslice/")[0]);
    assert_has(&up(cluster, &objects, &IMPATIENT, 2), r#"such as "http" and TCP"#);
    objects[1]["spec"]["ports"][0]["name"] = json!("http");
    up(cluster, &objects, &[], 0);
    let slices = "get endpointslices -l kubernetes.io/service-name=legacy -o jsonpath={.items[*].metadata.name}";
    assert_eq!(cluster.kubectl(slices), "own");
    wait_for("the Service to answer", || cluster.is_serving("server1", ADDRESS).then_some(()));
}

fn the_advice_for_a_taken_host_port_completes_the_rollout(cluster: &mut Cluster) {
    let gate = |revision: &str, strategy: Json| {
        [workload("Deployment", "gate", |it| {
            it["strategy"] = strategy;
            it["template"]["metadata"]["annotations"] = json!({ "revision": revision });
            container(it)["ports"] = json!([{ "containerPort": 8080, "hostPort": 8089 }]);
        })]
    };
    up(cluster, &gate("1", json!({})), &[], 0);
    let output = up(cluster, &gate("2", json!({})), &IMPATIENT, 2);
    assert_has(&output, "set `strategy.rollingUpdate.maxUnavailable: 1`");
    up(cluster, &gate("2", json!({ "rollingUpdate": { "maxUnavailable": 1 } })), &[], 0);
}

fn the_advice_for_localhost_and_a_missed_edit_opens_the_service(cluster: &mut Cluster) {
    let objects = |address: &str| {
        let web = workload("Deployment", "local", |it| {
            it["template"]["spec"] = pod_with_settings("httpd -f -p $VALUE:8080 -h /");
        });
        [settings(address), web, service("local", 8080)]
    };
    let output = up(cluster, &objects("127.0.0.1"), &IMPATIENT, 2);
    assert_has(&output, "that its pods listen on more than localhost");
    assert_has(&cluster.run("doctor", &["--output", "json"]).1, "not only on localhost");
    let output = up(cluster, &objects("0.0.0.0"), &["-e", "manifests_timeout=1"], 2);
    cluster.kubectl(advised_kubectl(&output, "rollout restart")[0]);
    let output = up(cluster, &objects("0.0.0.0"), &[], 0);
    assert!(!output.contains("rollout restart"), "{output}");
}

/// The second edit is followed by a revision that fits on no node, which must not cost the application its pod.
fn the_advice_for_a_missed_edit_replaces_a_pod_with_a_host_port(cluster: &mut Cluster) {
    let objects = |value: &str, selector: Json| {
        let edge = workload("Deployment", "edge", |it| {
            it["template"]["spec"] = pod_with_settings("sleep 3600");
            it["template"]["spec"]["nodeSelector"] = selector;
            container(it)["ports"] = json!([{ "containerPort": 8080, "hostPort": 8088 }]);
        });
        [settings(value), edge]
    };
    up(cluster, &objects("first", json!({})), &[], 0);
    for (value, selector, code) in [("second", json!({}), 0), ("third", json!({ "gpu": "yes" }), 2)]
    {
        up(cluster, &objects(value, json!({})), &IMPATIENT, 0);
        let output = up(cluster, &objects(value, selector), &IMPATIENT, code);
        cluster.kubectl(advised_kubectl(&output, "delete pod")[0]);
        cluster
            .wait_for_output("exec deployment/edge -- sh -c 'echo $VALUE'", &format!("{value}\n"));
    }
}

fn start_waits_for_the_ports_and_names_a_closed_service(cluster: &mut Cluster) {
    let mut open = service("site", 8080);
    open["spec"]["type"] = json!("NodePort");
    open["spec"]["ports"][0]["nodePort"] = json!(30080);
    let mut closed = service("site", 8081);
    closed["metadata"]["name"] = json!("closed");
    up(cluster, &[workload("Deployment", "site", |_| {}), open], &[], 0);
    apply(cluster, &[closed]);
    cluster.ok("stop", &["--yes"]);
    let output = cluster.ok("start", &[]);
    assert!(cluster.is_serving("server1", "10.77.0.11:30080"));
    assert_has(&output, "Service default/closed accepts no connection");
    assert!(!output.contains("warning: Service default/site"), "{output}");
}

fn the_hint_of_kubeconfig_reaches_the_cluster(cluster: &mut Cluster) {
    let file = cluster.file("my config");
    let output = cluster.ok("kubeconfig", &["--file", file.to_str().unwrap()]);
    let hint = output.lines().find_map(|it| it.trim().strip_prefix("kubectl "));
    assert_has(&cluster.kubectl(hint.expect(&output)), "server1");
}

fn the_advice_for_a_failed_job_runs_it_again(cluster: &mut Cluster) {
    let objects = |code: &str| {
        let mut pod = pod_with_settings("exit $VALUE");
        pod["restartPolicy"] = json!("Never");
        let spec = json!({ "backoffLimit": 0, "ttlSecondsAfterFinished": 3600, "template": { "spec": pod } });
        [settings(code), object("batch/v1", "Job", "migrate", spec)]
    };
    let output = up(cluster, &objects("1"), &[], 2);
    assert!(!output.contains("only slow"), "{output}");
    cluster.kubectl(advised_kubectl(&output, "delete job")[0]);
    up(cluster, &objects("0"), &[], 0);
    cluster.wait_for_output("get job migrate -o jsonpath={.status.succeeded}", "1");
}

fn the_advice_of_a_restore_gives_pods_the_restored_settings(cluster: &mut Cluster) {
    let reader = workload("Deployment", "reader", |it| {
        it["template"]["spec"] = pod_with_settings("sleep 3600");
    });
    up(cluster, &[settings("saved"), reader], &[], 0);
    cluster.ok("snapshot", &["save"]);
    cluster.kubectl(r#"patch configmap settings -p '{"data": {"VALUE": "edited"}}'"#);
    cluster.kubectl("delete pod -l app=reader");
    let value = "exec deployment/reader -- sh -c 'echo $VALUE'";
    cluster.wait_for_output(value, "edited\n");
    let restore = ["--snapshot", "latest", "--namespace", "default", "--overwrite", "--yes"];
    let output = cluster.ok("restore", &restore);
    cluster.kubectl(advised_kubectl(&output, "rollout restart")[0]);
    cluster.wait_for_output(value, "saved\n");
}

fn the_advice_for_leaked_addresses_keeps_those_of_running_pods(cluster: &mut Cluster) {
    let objects = ["first", "second"].map(|name| workload("Deployment", name, |_| {}));
    up(cluster, &objects[..1], &[], 0);
    let address = cluster.kubectl("get pods -l app=first -o jsonpath={..status.podIP}");
    let file = format!("/var/lib/cni/networks/*/{address}");
    // The built-in node releases a reservation that stays the same for two of its searches.
    let leak = format!(
        "cd $(dirname {file}); for f in $(seq -f {}.%g 2 254); do grep -qs eth0 $f || date +%s%N >$f; done",
        address.rsplit_once('.').unwrap().0
    );
    cluster.fleet.on("server1", &leak);
    apply(cluster, &objects[1..]);
    let command = wait_for("the advice", || {
        cluster.fleet.on("server1", &leak);
        let report = cluster.run("doctor", &[]).1;
        report.split('`').find(|it| it.starts_with("cd /run/")).map(str::to_owned)
    });
    cluster.fleet.on("server1", &command);
    cluster.fleet.on(
        "server1",
        &format!("test -s {file} && ! grep -L eth0 $(dirname {file})/10.* | grep ."),
    );
    cluster.wait_for_replicas("second", "1");
    cluster.kubectl("delete deployment second");
}

fn the_advice_for_a_lost_bridge_reconnects_the_pods(cluster: &mut Cluster) {
    up(cluster, &[workload("Deployment", "first", |_| {}), service("first", 8080)], &[], 0);
    let address = cluster.kubectl("get service first -o jsonpath={.spec.clusterIP}");
    cluster.fleet.on("server1", "ip link delete cni0");
    assert_has(&cluster.run("doctor", &[]).1, "run `k3sup-rs reboot --all --limit server1");
    cluster.ok("reboot", &["--all", "--limit", "server1", "--yes"]);
    wait_for("the Service", || {
        cluster.is_serving("server1", &format!("{address}:80")).then_some(())
    });
}

fn a_rollout_whose_next_pod_cannot_start_is_refused(cluster: &mut Cluster) {
    let objects = |revision: &str| {
        [workload("StatefulSet", "lax", |it| {
            it["template"]["metadata"]["annotations"] = json!({ "revision": revision });
        })]
    };
    up(cluster, &objects("1"), &[], 0);
    cluster.kubectl("label namespace default pod-security.kubernetes.io/enforce=restricted");
    let (refusal, pod) = (
        up(cluster, &objects("2"), &[], 2),
        cluster.kubectl("get pod lax-0 -o jsonpath={..revision}"),
    );
    cluster.kubectl("label namespace default pod-security.kubernetes.io/enforce-");
    assert!(refusal.contains("violates PodSecurity") && pod == "1", "{pod}: {refusal}");
    cluster.kubectl("cordon server1");
    let refusal = up(cluster, &objects("2"), &IMPATIENT, 2);
    cluster.kubectl(advised_kubectl(&refusal, "uncordon")[0]);
    up(cluster, &objects("2"), &[], 0);
}

fn a_later_failure_is_only_counted(cluster: &mut Cluster) {
    let objects = [workload("StatefulSet", "db", |_| {})];
    up(cluster, &objects, &[], 0);
    cluster.kubectl("exec db-0 -- /busybox mv /index.html /tmp");
    cluster.wait_for_output("get statefulset db -o jsonpath={.status.readyReplicas}", "");
    assert_has(&up(cluster, &objects, &[], 0), "(not StatefulSet default/db).");
    cluster.kubectl("exec db-0 -- /busybox mv /tmp/index.html /");
    cluster.wait_for_output("get statefulset db -o jsonpath={.status.readyReplicas}", "1");
}

fn the_disks_of_local_volumes_are_required_at_boot(cluster: &mut Cluster) {
    up(cluster, &[settings("")], &[], 0);
    let attach = "for disk in listed/files/below used other; do mkdir -p /srv/$disk /mnt/$disk
        echo /srv/$disk /mnt/$disk none bind,nofail 0 0 >>/etc/fstab; mount /mnt/$disk; done";
    cluster.fleet.on("server1", "mkdir -p /big /srv/used; echo /big /srv/used none bind,nofail >>/etc/fstab; mount /srv/used");
    cluster.fleet.on("server1", attach);
    let mut used = host_volume("used", "server1", "");
    used["spec"]["hostPath"] = Json::Null;
    used["spec"]["local"] = json!({ "path": "/mnt/used" });
    apply(cluster, &[used]);
    let objects = [
        host_volume("listed", "server1", "/mnt/listed/files"),
        claim_for("used"),
        workload("Deployment", "writer", mount("used")),
    ];
    let required = |cluster: &Cluster| {
        cluster.fleet.on("server1", "grep -h '^# /' /etc/systemd/system/*.d/k3sup-mounts.sh")
    };
    up(cluster, &objects, &[], 0);
    assert_has(&required(cluster), "# /mnt/listed/files/below");
    up(cluster, &objects, &[], 0);
    assert_eq!(required(cluster), "# /mnt/listed/files/below\n# /srv/used\n# /mnt/used");
    the_advice_for_a_pod_below_its_disk_returns_its_files(cluster);
    the_advice_for_a_disk_that_was_mounted_by_hand_allows_the_reboot(cluster);
}

/// Mounts the disk of the application `writer` after its pod has started.
fn the_advice_for_a_pod_below_its_disk_returns_its_files(cluster: &mut Cluster) {
    const FINDING: &str = "has started before /mnt/used was mounted";
    let files = |cluster: &Cluster| {
        cluster.kubectl("rollout status deployment/writer");
        cluster.kubectl("exec deployment/writer -- /busybox ls /data")
    };
    cluster.fleet.on("server1", "touch /mnt/used/kept; umount /mnt/used");
    cluster.kubectl("delete pod -l app=writer");
    assert_eq!(files(cluster), "");
    cluster.fleet.on("server1", "mount /mnt/used");
    let report = cluster.run("doctor", &[]).1;
    assert_has(&report, FINDING);
    for command in advised_kubectl(&report, "delete pod") {
        cluster.kubectl(command);
    }
    assert_eq!(files(cluster).trim(), "kept");
    assert!(!cluster.run("doctor", &[]).1.contains("has started before"));
}

/// The disk of `writer` has been mounted long after the boot, so it is lost without its line in /etc/fstab.
fn the_advice_for_a_disk_that_was_mounted_by_hand_allows_the_reboot(cluster: &mut Cluster) {
    const FINDING: &str = "/mnt/used was mounted by hand";
    let release = "sed -i '\\# /mnt/used #d' /etc/fstab; umount /mnt/used; systemctl daemon-reload";
    let remount = format!("{release}; {AFTER_THE_BOOT}; mount --bind /srv/used /mnt/used");
    cluster.fleet.on("server1", &remount);
    assert_has(&cluster.run("doctor", &[]).1, FINDING);
    let (code, refusal) = cluster.run("reboot", &["server1", "--yes"]);
    assert!(code == Some(6) && refusal.contains(FINDING), "{refusal}");
    cluster.fleet.on("server1", "echo /srv/used /mnt/used none bind,nofail 0 0 >>/etc/fstab");
    cluster.ok("up", &[]);
    assert!(!cluster.run("doctor", &[]).1.contains("by hand"));
    assert_has(&cluster.run("reboot", &["server1", "--check"]).1, "Reboot the host");
}

/// The volume has the policy `Delete`, and is in /tmp, where Kubernetes itself erases a `hostPath`.
fn the_advice_for_a_deleted_claim_keeps_its_files(cluster: &mut Cluster) {
    const FINDING: &str = "the claim default/notes is being deleted";
    let mut volume = host_volume("notes", "server1", "/tmp/notes");
    volume["spec"]["persistentVolumeReclaimPolicy"] = json!("Delete");
    apply(cluster, &[volume]);
    let objects = |revision: &str| {
        let notes = workload("Deployment", "notes", |it| {
            it["template"]["metadata"]["annotations"] = json!({ "revision": revision });
            mount("notes")(it);
        });
        [claim_for("notes"), notes]
    };
    up(cluster, &objects("1"), &[], 0);
    cluster.kubectl("exec deployment/notes -- sh -c 'echo >/data/kept'");
    cluster.kubectl("delete pvc notes --wait=false");
    assert_has(&cluster.run("doctor", &[]).1, FINDING);
    assert_has(&up(cluster, &objects("1"), &[], 0), FINDING);
    let refusal = up(cluster, &objects("2"), &[], 2);
    assert_has(&refusal, FINDING);
    for words in ["patch pv", "delete pod"] {
        cluster.kubectl(advised_kubectl(&refusal, words)[0]);
    }
    cluster.wait_for_output("get pvc notes --ignore-not-found", "");
    up(cluster, &objects("2"), &[], 0);
    assert_eq!(cluster.kubectl("exec deployment/notes -- /busybox ls /data").trim(), "kept");
}

/// An application moves to another namespace, with a claim that names its volume. That volume has the policy `Delete`.
fn the_advice_for_a_taken_volume_moves_its_files(cluster: &mut Cluster) {
    let mut volume = host_volume("photos", "server1", "/tmp/photos");
    volume["spec"]["persistentVolumeReclaimPolicy"] = json!("Delete");
    apply(cluster, &[volume]);
    let objects = [claim_for("photos"), workload("Deployment", "photos", mount("photos"))];
    up(cluster, &in_namespace("old", &objects), &[], 0);
    cluster.kubectl("-n old exec deployment/photos -- sh -c 'echo >/data/kept'");
    let files = |cluster: &Cluster, namespace: &str| {
        cluster.kubectl(&format!("-n {namespace} exec deployment/photos -- /busybox ls /data"))
    };
    let mut with_mistake = in_namespace("new", &objects);
    with_mistake.push(workload("Deployment", "album", |it| it["replicas"] = json!(-1)));
    let check = up(cluster, &with_mistake, &["--check"], 2);
    assert_has(&check, "must be greater than or equal to 0");
    assert_has(&check, "which is bound to the claim old/photos");
    let refusal = up(cluster, &in_namespace("new", &objects), &IMPATIENT, 2);
    assert_has(&refusal, "correct any other error that `k3sup-rs up --check` reports");
    assert_eq!(files(cluster, "old").trim(), "kept");
    for command in advised_kubectl(&refusal, "photos") {
        cluster.kubectl(command);
    }
    up(cluster, &in_namespace("new", &objects), &[], 0);
    cluster.wait_for_output("-n old get pvc photos -o jsonpath={.status.phase}", "Lost");
    cluster.kubectl("-n old delete pvc photos");
    assert_eq!(files(cluster, "new").trim(), "kept");
}

fn a_service_does_not_take_the_port_of_ssh(cluster: &mut Cluster) {
    let mut git = service("git", 22);
    git["spec"]["externalIPs"] = json!(["10.77.0.11"]);
    git["spec"]["ports"][0]["port"] = json!(22);
    assert_has(&up(cluster, &[git.clone()], &[], 2), "from the SSH server of server1");
    git["spec"]["ports"][0]["port"] = json!(2222);
    up(cluster, &[git], &[], 0);
    cluster.ok("up", &["--skip-tags", "workloads"]);
}

/// The inventory no longer has the files of the earlier release, and the test's network has no internet access.
fn the_advice_for_an_offline_rollback_undoes_the_upgrade(cluster: &mut Cluster) {
    let [old, new] = [OLDER_VERSION, VERSION].map(kubernetes::variables);
    cluster.fleet.common = cluster.fleet.common.replace(&old, &new);
    cluster.ok("upgrade", &["--yes"]);
    let (code, output) = cluster.run("upgrade", &["--rollback", "--yes"]);
    assert!(code != Some(0) && output.contains("add `--to` with the path of that"), "{output}");
    let release = kubernetes::programs(OLDER_VERSION);
    cluster.ok("upgrade", &["--rollback", "--to", release.to_str().unwrap(), "--yes"]);
    assert_eq!(cluster.kubectl("get nodes -o jsonpath={..kubeletVersion}"), OLDER_VERSION);
}

/// Returns the arguments of the `upgrade` that the refusal of `up` advises.
fn advised_upgrade(cluster: &mut Cluster) -> Vec<String> {
    let (_, refusal) = cluster.run("up", &[]);
    let (harmless_advice, _) = refusal.split_once("To undo an upgrade").expect(&refusal);
    assert_has(harmless_advice, "_version");
    let advice = refusal.split('`').find_map(|it| it.strip_prefix("k3sup-rs upgrade "));
    let mut words = shell_words::split(advice.expect(&refusal)).unwrap();
    // The test adds the inventory itself.
    words.truncate(words.iter().position(|it| it == "-i").unwrap());
    words
}

fn the_advice_for_a_downgrade_undoes_the_upgrade(
    cluster: &mut Cluster,
    release: &str,
    [old, new]: [&str; 2],
) {
    // The last line counts applications only if there are any, and K3s runs without its DNS here.
    up(cluster, &[workload("Deployment", "shop", |_| {})], &[], 0);
    let output = cluster.ok("upgrade", &["--to", release, "--yes"]);
    assert_has(&output, &format!("Upgraded 1 node from {old} to {new}; "));
    cluster.kubectl("create configmap late");
    // `up` installs an earlier patch release itself, so only another minor version gets advice.
    let is_same_minor = old.split('.').take(2).eq(new.split('.').take(2));
    let words =
        if is_same_minor { vec!["--rollback".to_owned()] } else { advised_upgrade(cluster) };
    let words: Vec<&str> = words.iter().map(String::as_str).chain(["--yes"]).collect();
    let output = cluster.ok("upgrade", &words);
    assert_has(&output, &format!("the nodes will run {old} instead of {new}"));
    assert_has(&output, "created since the snapshot, and would be lost");
    assert_has(&output, &format!("Restored the cluster with {old}"));
    assert_eq!(cluster.kubectl("get nodes -o jsonpath={..kubeletVersion}"), old);
    cluster.ok("up", &[]);
    assert_eq!(cluster.run("upgrade", &["--rollback", "--yes"]).0, Some(6));
}
