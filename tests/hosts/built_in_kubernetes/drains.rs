//! Drains that would take an application or its files away, and the advice of their refusals.
//!
//! The scenarios need `server1` and `agent1`, and no application of their own.

use serde_json::{Value as Json, json};

use super::cluster::{Cluster, WEB, application};
use super::harm::up_with;
use super::volumes::{TWO_HOSTS, apply, expect};
use crate::pods::IMAGE;
use crate::support::kubernetes::VERSION;
use crate::support::wait_for;

const REBOOT: &str = "reboot --all --limit agent1";

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn a_drain_leaves_no_application_without_its_pods() {
    spare_applications(&mut empty_cluster());
}

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test --soak`"]
fn soak_services_keep_following_their_pods() {
    require_endpoints(&mut empty_cluster());
}

fn empty_cluster() -> Cluster {
    let mut cluster = Cluster::boot(VERSION, &TWO_HOSTS);
    cluster.fleet.common = cluster.fleet.common.replace("[web.yaml]", "[]");
    cluster
}

/// Creates the cluster, and runs the scenarios of drains.
pub fn spare_applications(cluster: &mut Cluster) {
    cluster.ok("up", &[]);
    crate::scenarios![
        a_pod_stays_with_the_files_of_its_host_path(cluster),
        the_advice_for_a_pinned_application_lets_its_node_leave(cluster),
        a_deleted_node_returns_with_its_labels(cluster),
        the_only_pod_stays_with_its_image(cluster),
        the_only_pod_stays_while_its_replacement_would_not_be_admitted(cluster),
        the_last_ready_pod_outlasts_a_replacement_that_stays_unready(cluster),
        a_host_is_not_rebooted_again_for_a_workload_that_has_not_recovered(cluster),
        force_accepts_the_loss_of_a_job_and_a_lack_of_room(cluster),
        a_service_stops_using_the_daemon_of_a_host_that_reboots(cluster),
        the_verification_of_a_drain_deletes_the_test_objects_of_killed_runs(cluster),
        a_drop_in_that_has_never_run_is_undone_or_announced(cluster),
        no_restart_kills_the_pods_or_meets_a_damaged_file(cluster),
        the_only_pod_stays_while_admission_forces_a_pull(cluster),
    ];
}

/// Creates a Deployment whose pods start on `agent1`, but may run anywhere. `extra` has further fields of its pods.
fn deploy(cluster: &Cluster, name: &str, replicas: u32, extra: &Json) {
    let container = json!({ "name": "web", "image": IMAGE, "command": ["httpd", "-f"] });
    let mut pod = json!({ "terminationGracePeriodSeconds": 1, "containers": [container] });
    pod.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    let labels = json!({ "app": name });
    let template = json!({ "metadata": { "labels": labels }, "spec": pod });
    let spec = json!({ "replicas": replicas, "selector": { "matchLabels": labels }, "template": template });
    cluster.kubectl("cordon -l kubernetes.io/hostname!=agent1");
    apply(
        cluster,
        &[
            json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": name }, "spec": spec }),
        ],
    );
    let phases = vec!["Running"; replicas as usize].join(" ");
    cluster.wait_for_output(&format!("get pods -l app={name} -o jsonpath={{..phase}}"), &phases);
    cluster.kubectl("uncordon -l kubernetes.io/hostname!=agent1");
}

fn ready_pods(name: &str) -> String {
    format!("get deployment {name} -o jsonpath={{.status.readyReplicas}}")
}

/// Runs on a cluster with any number of nodes.
pub fn a_pod_stays_with_the_files_of_its_host_path(cluster: &mut Cluster) {
    cluster.fleet.on("agent1", "mkdir -p /srv/notes; echo text >/srv/notes/file");
    let volume = json!({ "name": "data", "hostPath": { "path": "/srv/notes", "type": "DirectoryOrCreate" } });
    deploy(cluster, "notes", 1, &json!({ "volumes": [volume] }));
    cluster.wait_for_replicas("notes", "1");
    let prediction = cluster.run("doctor", &["--output", "json"]).1;
    assert!(prediction.contains("lacks the files of its hostPath /srv/notes"), "{prediction}");
    expect(cluster, &format!("{REBOOT} --yes"), 6, "lacks the files of its hostPath /srv/notes");
    for command in ["remove agent1 --yes", "reset --limit agent1 --yes"] {
        expect(cluster, command, 2, "lacks the files of its hostPath /srv/notes");
    }
    let hook = r#"-e '{"hooks": {"before": "true"}}'"#;
    expect(
        cluster,
        &format!("{REBOOT} --yes {hook}"),
        2,
        "lacks the files of its hostPath /srv/notes",
    );

    let others: Vec<String> =
        cluster.nodes().filter(|it| *it != "agent1").map(str::to_owned).collect();
    let copy = |cluster: &Cluster, text: &str| {
        for host in &others {
            cluster.fleet.on(host, &format!("mkdir -p /srv/notes; echo {text} >/srv/notes/file"));
        }
    };
    copy(cluster, "past");
    expect(cluster, &format!("{REBOOT} --check"), 6, "lacks the files of its hostPath /srv/notes");
    copy(cluster, "text");
    expect(cluster, &format!("{REBOOT} --check"), 7, "gets that node's hostPath");
    for host in &others {
        cluster.fleet.on(host, "rm -r /srv/notes");
    }

    let pinned = json!({ "spec": { "template": { "spec": { "nodeSelector": { "kubernetes.io/hostname": "agent1" } } } } });
    cluster.kubectl(&format!("patch deployment notes -p '{pinned}'"));
    cluster.kubectl("rollout status deployment/notes --timeout=300s");
    expect(cluster, &format!("{REBOOT} --check"), 7, "which fits on no other node");
    cluster.kubectl("delete deployment notes --cascade=foreground");
}

/// Leaves the cluster with a new node on `agent1`.
fn the_advice_for_a_pinned_application_lets_its_node_leave(cluster: &mut Cluster) {
    for (advice, ready) in [("label", "1"), ("force", "")] {
        cluster.kubectl("label node agent1 disk=fast");
        deploy(cluster, "cache", 1, &json!({ "nodeSelector": { "disk": "fast" } }));
        cluster.wait_for_replicas("cache", "1");
        // Without `--yes`, this shows that the refusal precedes the confirmation.
        expect(cluster, "remove agent1", 6, "Deployment default/cache would stay down");
        assert_eq!(cluster.kubectl(&ready_pods("cache")), "1");
        expect(cluster, "remove agent1 --check --drain-force", 7, "which fits on no other node");
        if advice == "label" {
            cluster.kubectl("label node server1 disk=fast");
            expect(cluster, "remove agent1 --yes", 0, "Removed agent1");
        } else {
            expect(cluster, "remove agent1 --yes --drain-force", 0, "Removed agent1");
        }
        assert_eq!(cluster.kubectl(&ready_pods("cache")), ready);
        cluster.kubectl("delete deployment cache --cascade=foreground");
        cluster.kubectl("label node server1 disk-");
        cluster.ok("up", &[]);
    }
}

fn a_deleted_node_returns_with_its_labels(cluster: &mut Cluster) {
    let labels = "-e '{\"node_labels\": {\"rack\": \"one\"}}'";
    expect(cluster, &format!("up {labels}"), 0, "The cluster is up");
    cluster.kubectl("delete node agent1");
    expect(cluster, &format!("up {labels}"), 0, "The cluster is up");
    assert_eq!(cluster.kubectl("get node agent1 -o jsonpath={.metadata.labels.rack}"), "one");
    cluster.ok("up", &[]);
}

fn the_only_pod_stays_with_its_image(cluster: &mut Cluster) {
    let import = format!(
        "ctr -a /run/k3s*/containerd/containerd.sock -n k8s.io images tag {IMAGE} k3sup.test/local:1"
    );
    cluster.fleet.on("agent1", &import);
    let container = json!({ "name": "web", "image": "k3sup.test/local:1", "imagePullPolicy": "Never", "command": ["httpd", "-f"] });
    deploy(cluster, "local", 1, &json!({ "containers": [container] }));
    cluster.wait_for_replicas("local", "1");
    let pods = "get pods -o jsonpath={.items[*].metadata.uid}";
    let before = cluster.kubectl(pods);

    cluster.kubectl("cordon server1");
    expect(cluster, &format!("{REBOOT} --check"), 6, "`kubectl uncordon server1`");
    cluster.kubectl("uncordon server1");
    expect(cluster, &format!("{REBOOT} --yes"), 2, "server1 does not get its image");
    cluster.wait_for_output(pods, &before);

    cluster.fleet.on("server1", &import);
    expect(cluster, &format!("{REBOOT} --yes"), 0, "");
    assert_eq!(cluster.kubectl("get pods -l app=local -o jsonpath={..nodeName}"), "server1");
    cluster.kubectl("delete deployment local --cascade=foreground");
}

fn the_only_pod_stays_while_its_replacement_would_not_be_admitted(cluster: &mut Cluster) {
    deploy(cluster, "single", 1, &json!({}));
    cluster.wait_for_replicas("single", "1");
    let check = format!("{REBOOT} --check");
    for (limit, code, text) in [("0", 6, "exceeded quota"), ("1", 7, "interrupts the workloads")] {
        cluster.kubectl(&format!("create quota pods --hard=pods={limit}"));
        cluster.wait_for_output("get quota pods -o jsonpath={.status.used.pods}", "1");
        expect(cluster, &check, code, text);
        cluster.kubectl("delete quota pods");
    }

    let rule = json!({ "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"] });
    let policy = json!({ "matchConstraints": { "resourceRules": [rule] }, "validations": [{ "expression": "false" }] });
    let binding = json!({ "policyName": "none", "validationActions": ["Deny"] });
    let object = |kind, spec| json!({ "apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": { "name": "none" }, "spec": spec });
    apply(
        cluster,
        &[
            object("ValidatingAdmissionPolicy", policy),
            object("ValidatingAdmissionPolicyBinding", binding),
        ],
    );
    let dry_run = format!("run test --image={IMAGE} --dry-run=server");
    wait_for("the policy", || (!cluster.try_kubectl(&dry_run).status.success()).then_some(()));
    expect(cluster, &check, 6, "if the policy exempts controllers");
    expect(cluster, &format!("{check} --drain-force"), 7, "");
    cluster.kubectl("delete -f objects.json");
    wait_for("the end of the policy", || {
        cluster.try_kubectl(&dry_run).status.success().then_some(())
    });
    cluster.kubectl("delete deployment single --cascade=foreground");
}

/// Creates a Deployment whose first pods are ready, and whose later ones never are.
fn deploy_gated(cluster: &Cluster, replicas: u32) {
    let gates = json!({ "readinessGates": [{ "conditionType": "k3sup.test/open" }] });
    deploy(cluster, "gated", replicas, &gates);
    let open =
        json!({ "status": { "conditions": [{ "type": "k3sup.test/open", "status": "True" }] } });
    for pod in cluster.kubectl("get pods -l app=gated -o name").lines() {
        cluster.kubectl(&format!("patch {pod} --subresource=status -p '{open}'"));
    }
    cluster.wait_for_replicas("gated", &replicas.to_string());
}

fn a_host_is_not_rebooted_again_for_a_workload_that_has_not_recovered(cluster: &mut Cluster) {
    deploy_gated(cluster, 1);
    let advice = "-e drain_ready_timeout=0";
    expect(cluster, &format!("{REBOOT} --yes -e drain_ready_timeout=3"), 2, advice);
    let boot =
        |cluster: &Cluster| cluster.fleet.on("agent1", "cat /proc/sys/kernel/random/boot_id");
    let before = boot(cluster);
    expect(cluster, &format!("{REBOOT} --yes {advice}"), 0, "has already restarted it");
    assert_eq!(boot(cluster), before);
    cluster.kubectl("delete deployment gated --cascade=foreground");
}

fn the_last_ready_pod_outlasts_a_replacement_that_stays_unready(cluster: &mut Cluster) {
    deploy_gated(cluster, 2);
    let reboot = format!("{REBOOT} --yes --drain-timeout 15s");
    expect(cluster, &reboot, 2, "has not passed its readiness gates");
    assert_eq!(cluster.kubectl(&ready_pods("gated")), "1");
    cluster.kubectl("delete deployment gated --cascade=foreground");
}

fn force_accepts_the_loss_of_a_job_and_a_lack_of_room(cluster: &mut Cluster) {
    let blocker = json!({ "spec": { "nodeName": "server1", "terminationGracePeriodSeconds": 1 } });
    cluster.kubectl(&format!("run blocker --image={IMAGE} '--overrides={blocker}'"));
    let term = json!({ "topologyKey": "kubernetes.io/hostname", "labelSelector": { "matchLabels": { "run": "blocker" } } });
    let repulsion = json!({ "requiredDuringSchedulingIgnoredDuringExecution": [term] });
    deploy(cluster, "large", 2, &json!({ "affinity": { "podAntiAffinity": repulsion } }));
    cluster.wait_for_replicas("large", "2");
    let reboot = format!("{REBOOT} --yes --drain-timeout 15s");
    for command in [reboot.as_str(), "remove agent1 --yes --drain-timeout 15s"] {
        expect(cluster, command, 2, "from the other nodes, or pass `--drain-force`");
        cluster.wait_for_replicas("large", "2");
    }

    let container = json!({ "name": "work", "image": IMAGE, "command": ["sleep", "900"] });
    let pod = json!({ "restartPolicy": "Never", "nodeName": "agent1", "terminationGracePeriodSeconds": 0, "containers": [container] });
    let spec = json!({ "backoffLimit": 0, "template": { "spec": pod } });
    apply(
        cluster,
        &[
            json!({ "apiVersion": "batch/v1", "kind": "Job", "metadata": { "name": "once" }, "spec": spec }),
        ],
    );
    cluster.wait_for_output("get pods -l job-name=once -o jsonpath={..status.phase}", "Running");
    expect(
        cluster,
        &format!("{REBOOT} --yes --drain-timeout 2s"),
        2,
        "pass `--drain-force` to end it",
    );

    expect(cluster, &format!("{REBOOT} --yes --drain-force"), 0, "");
    assert_eq!(cluster.kubectl(&ready_pods("large")), "2");
    cluster.kubectl("delete deployment/large pod/blocker job/once");
}

fn a_service_stops_using_the_daemon_of_a_host_that_reboots(cluster: &mut Cluster) {
    let mut objects = application("web", WEB, 0);
    let daemons = &mut objects["items"][0];
    daemons["kind"] = json!("DaemonSet");
    daemons["spec"].as_object_mut().unwrap().remove("replicas");
    apply(cluster, &objects["items"].as_array().unwrap()[..2]);
    cluster.wait_for_output("get daemonset web -o jsonpath={.status.numberReady}", "2");
    cluster.start_clients();
    // Only the calls from the host that stays are of interest.
    cluster.fleet.on("agent1", "systemctl --quiet disable --now client");
    expect(cluster, &format!("{REBOOT} --yes"), 0, "");
    cluster.stop_clients();
    let calls = cluster.fleet.on("server1", "cat /var/log/calls");
    assert!(!calls.is_empty() && calls.lines().all(|it| it == "served"), "{calls}");
    cluster.wait_for_output("get daemonset web -o jsonpath={.status.numberReady}", "2");
}

fn the_verification_of_a_drain_deletes_the_test_objects_of_killed_runs(cluster: &mut Cluster) {
    let (name, label) = ("k3sup-rs-probe-0 -n kube-system", "k3sup-rs-probe=0 -n kube-system");
    cluster.kubectl(&format!("create service clusterip {name} --clusterip=None"));
    cluster.kubectl(&format!("create deployment {name} --image=none --replicas=0"));
    cluster.kubectl(&format!("label service,deployment k3sup-rs-probe-0 {label}"));
    cluster.kubectl("run k3sup-rs-probe-1 --image=none --restart=Never -l app.kubernetes.io/managed-by=k3sup-rs '--overrides={\"spec\":{\"nodeSelector\":{\"no\":\"node\"}}}'");
    // An interrupted `doctor` leaves such a pod, which has no controller.
    let on_agent =
        r#"'--overrides={"spec":{"nodeName":"agent1","terminationGracePeriodSeconds":1}}'"#;
    cluster.kubectl(&format!("run network --image={IMAGE} -l k3sup-rs/network-test=server {on_agent} --command -- httpd -f"));
    expect(cluster, &format!("{REBOOT} --yes"), 0, "");
    cluster.kubectl("delete pod network --wait=false");
    assert!(
        !cluster.kubectl("get pods,services,deployments -A -o name").contains("k3sup-rs-probe")
    );
}

fn a_drop_in_that_has_never_run_is_undone_or_announced(cluster: &mut Cluster) {
    let is_k3s = cluster.fleet.on("agent1", "ls /etc").contains("rancher");
    let path =
        format!("/etc/{}/config.yaml.d/mine.yaml", if is_k3s { "rancher/k3s" } else { "k3sup" });
    let write = |cluster: &Cluster, argument: &str| {
        let script = format!(
            "mkdir -p $(dirname {path}); sleep 3; echo 'kubelet-arg+: [{argument}]' >{path}"
        );
        cluster.fleet.on("agent1", &script);
    };
    let (restart, warning) =
        ("restart --limit agent1 --yes", "mine.yaml has changed since its node started");
    write(cluster, "max-pods=50");
    assert!(!cluster.ok("restart", &["--limit", "agent1", "--yes"]).contains(warning));
    assert!(!cluster.run("restart", &["--limit", "agent1", "--check"]).1.contains(warning));
    if is_k3s {
        write(cluster, "max-pod=60");
        expect(cluster, restart, 2, "It is ready again");
        let pods = "get node agent1 -o jsonpath={.status.capacity.pods}";
        assert_eq!(cluster.kubectl(pods), "50");
        cluster.fleet.on(
            "agent1",
            &format!(
                "sleep 3; sed -i s/max-pod/max-pods/ {path}.rejected; mv {path}.rejected {path}"
            ),
        );
        expect(cluster, restart, 0, "");
        cluster.wait_for_output(pods, "60");
    }
}

fn no_restart_kills_the_pods_or_meets_a_damaged_file(cluster: &mut Cluster) {
    let restart = "restart agent1 --yes";
    let unit = "cd /etc/systemd/system; unit=$(ls -d k3s*agent.service)";
    cluster.fleet.on("agent1", &format!("{unit}; mkdir -p $unit.d; printf '[Service]\\nKillMode=mixed\\n' >$unit.d/mine.conf; systemctl daemon-reload"));
    expect(cluster, restart, 6, "delete `KillMode` from");
    cluster.fleet.on("agent1", &format!("{unit}; rm $unit.d/mine.conf; systemctl daemon-reload"));
    if cluster.fleet.on("agent1", "ls /etc").contains("rancher") {
        cluster
            .fleet
            .on("agent1", "sleep 3; printf 'mirrors:\\n\\ta: [' >/etc/rancher/k3s/registries.yaml");
        expect(cluster, restart, 6, "repair /etc/rancher/k3s/registries.yaml on agent1");
        cluster.fleet.on("agent1", "rm /etc/rancher/k3s/registries.yaml");
    }
    expect(cluster, restart, 0, "");

    cluster.fleet.on("agent1", "echo 'UUID=1234-ABCD /mnt/usb ext4 defaults 0 2' >>/etc/fstab");
    expect(cluster, &format!("{REBOOT} --check"), 6, "add the option `nofail`");
    cluster.fleet.on("agent1", "sed -i '/mnt.usb/s/defaults/nofail/' /etc/fstab");
    expect(cluster, &format!("{REBOOT} --check"), 7, "");
    cluster.fleet.on("agent1", "sed -i /mnt.usb/d /etc/fstab");
}

fn the_only_pod_stays_while_admission_forces_a_pull(cluster: &mut Cluster) {
    cluster.kubectl("delete daemonset web");
    deploy(cluster, "cached", 1, &json!({}));
    cluster.wait_for_replicas("cached", "1");
    let edit =
        "{kube-apiserver-arg: ['enable-admission-plugins=NodeRestriction,AlwaysPullImages']}";
    let (code, output) = up_with(cluster, edit, &["--limit", "server1", "--keep-changes"]);
    assert!(code == Some(0) && output.contains("must pull its images"), "{output}");
    expect(cluster, &format!("{REBOOT} --yes"), 2, "does not get its image");
    assert_eq!(cluster.kubectl(&ready_pods("cached")), "1");
}

/// Creates the cluster. Without their controller, endpoints stay right until the next pod moves.
pub fn require_endpoints(cluster: &mut Cluster) {
    cluster.ok("up", &[]);
    deploy(cluster, "web", 1, &json!({}));
    cluster.kubectl("expose deployment web --port=80");
    let edit = "{kube-controller-manager-arg: ['controllers=*,-endpointslice-controller']}";
    let (code, output) = up_with(cluster, edit, &["--keep-changes"]);
    assert!(code == Some(0) && output.contains("gives a test Service its endpoints"), "{output}");
    expect(cluster, &format!("{REBOOT} --yes"), 2, "evicted pods would not be replaced");

    cluster.kubectl("scale deployment web --replicas=2");
    cluster.wait_for_replicas("web", "2");
    let (code, output) = cluster.run("doctor", &[]);
    assert!(
        code == Some(1) && output.contains("are not their ready pods: default/web"),
        "{output}"
    );
    assert!(output.contains("`k3sup-rs up"), "{output}");
    cluster.ok("up", &[]);
    assert!(!cluster.run("doctor", &[]).1.contains("are not their ready pods"));
}
