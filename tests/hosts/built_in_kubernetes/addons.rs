//! An ordinary application needs no add-on: it gets a volume and an address, and its network policies apply.

use serde_json::{Value as Json, json};

use super::cluster::{Cluster, HOSTS};
use super::volumes::{self, apply, expect, in_pod};
use crate::machines::NET;
use crate::pods::{self, IMAGE};
use crate::support::kubernetes::VERSION;
use crate::support::wait_for;

const STORAGE: &str = "/var/lib/k3sup/storage";

/// A start on an empty volume writes another page.
const SHOP: &str = "[ -e /data/index.html ] || /busybox cat /proc/sys/kernel/random/uuid >/data/index.html; \
    /busybox sync; httpd -p 8081 -h /data; exec httpd -f -p 8080 -h /data";

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn an_ordinary_application_outlasts_a_power_cut_and_the_loss_of_all_hosts() {
    let cluster = &mut Cluster::boot(VERSION, &HOSTS[..3]);
    cluster.fleet.common = cluster.fleet.common.replace("doctor_image", "#");
    std::fs::write(cluster.file("web.yaml"), list(&application()).to_string()).unwrap();
    let _stores = volumes::configure(cluster);
    cluster.ok("up", &[]);
    let page = &page_at(cluster, &format!("{NET}.12"));
    crate::scenarios![
        only_the_exception_passes(cluster),
        expect(cluster, "up", 0, "nothing to change"),
        a_new_pod_is_never_open(cluster),
        rules_outlast_a_restart_and_return_after_a_flush(cluster),
        no_service_takes_a_port_of_the_nodes(cluster),
        deleting_a_claim_deletes_only_its_directory(cluster),
        a_volume_without_a_class_keeps_its_claim(cluster),
        a_manifest_of_the_class_leaves_it_the_default(cluster),
        policies_are_not_turned_off_by_accident(cluster),
        an_archive_is_imported_without_a_restart(cluster),
        container_metrics_have_labels(cluster),
        an_address_of_the_pool_leaves_a_dead_host(cluster, page),
        all_hosts_lose_their_power(cluster, page),
        all_hosts_lose_their_files(cluster, page),
    ];
}

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn policies_start_to_apply_unless_they_do_harm() {
    let cluster = &mut Cluster::boot(VERSION, &volumes::TWO_HOSTS);
    let mut objects = application();
    objects[1]["spec"]["clusterIP"] = "10.43.0.90".into();
    objects[1]["spec"]["ports"] = json!([{ "port": 81, "targetPort": 8081 }]);
    // The harm shows on another node, and only after the three slow probes of Kubernetes' defaults.
    let needs_shop =
        json!({ "exec": { "command": ["timeout", "1", "wget", "-qO-", "http://10.43.0.90:81"] } });
    let mut stranger = deployment("stranger", &json!({ "readinessProbe": needs_shop }));
    stranger["spec"]["template"]["spec"]["nodeName"] = "agent1".into();
    objects.push(stranger);
    let policies = Vec::from_iter(objects.extract_if(.., |it| it["kind"] == "NetworkPolicy"));
    std::fs::write(cluster.file("web.yaml"), list(&objects).to_string()).unwrap();
    cluster.ok("up", &[]);
    // A node of an earlier release has no settings for the add-ons, and another binary.
    cluster.fleet.on(
        "server1",
        "systemctl stop k3sup; rm /var/lib/k3sup/addons.json; echo >>/usr/local/bin/k3sup-rs; systemctl start k3sup",
    );
    wait_for("the node to report", || {
        let node = cluster.try_kubectl("get node server1 -o yaml");
        (node.status.success() && !String::from_utf8_lossy(&node.stdout).contains("enforced"))
            .then_some(())
    });
    apply(cluster, &policies);
    cluster.fleet.wait_ready(2);
    expect(cluster, "up --check", 7, "start to apply on server1");
    expect(cluster, "up --yes", 2, "default/stranger");
    cluster.wait_for_replicas("stranger", "1");
    cluster.fleet.on("server1", "test ! -e /var/lib/k3sup/addons.json");

    cluster.kubectl("delete networkpolicy --all");
    cluster.ok("up", &["--yes"]);
    cluster.fleet.on("server1", "mv /usr/sbin/nft /root/; systemctl restart k3sup");
    wait_for("the node's report", || {
        String::from_utf8_lossy(&cluster.try_kubectl("get node server1 -o yaml").stdout)
            .contains("cannot run nft")
            .then_some(())
    });
    cluster.fleet.wait_ready(2);
    std::fs::write(cluster.file("web.yaml"), list(&[objects, policies].concat()).to_string())
        .unwrap();
    let (code, output) = cluster.run("up", &["--yes"]);
    assert!(code != Some(0) && output.contains("server1 cannot enforce"), "{output}");
    assert_eq!(cluster.kubectl("get networkpolicies -o name"), "");
}

fn list(items: &[Json]) -> Json {
    json!({ "apiVersion": "v1", "kind": "List", "items": items })
}

fn object(version: &str, kind: &str, name: &str, spec: &Json) -> Json {
    json!({ "apiVersion": version, "kind": kind, "metadata": { "name": name }, "spec": spec })
}

fn claim(name: &str) -> Json {
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } });
    object("v1", "PersistentVolumeClaim", name, &spec)
}

fn balancer(name: &str, port: u16) -> Json {
    let ports = [json!({ "port": port, "targetPort": 8080 })];
    object(
        "v1",
        "Service",
        name,
        &json!({ "type": "LoadBalancer", "selector": { "app": "shop" }, "ports": ports }),
    )
}

/// A container with `volumeMounts` gets the claim of the same name.
fn deployment(name: &str, container: &Json) -> Json {
    let (labels, mut container) = (json!({ "app": name }), container.clone());
    (container["name"], container["image"]) = (name.into(), IMAGE.into());
    let volume = container
        .get("volumeMounts")
        .map(|_| json!({ "name": "data", "persistentVolumeClaim": { "claimName": name } }));
    let pod = json!({
        "terminationGracePeriodSeconds": 1,
        "securityContext": { "runAsUser": 1000 },
        "containers": [container],
        "volumes": Vec::from_iter(volume),
    });
    let template = json!({ "metadata": { "labels": labels }, "spec": pod });
    object(
        "apps/v1",
        "Deployment",
        name,
        &json!({ "selector": { "matchLabels": labels }, "template": template }),
    )
}

/// Returns a shop on `server1`, whose policies admit only its port `public`, and a client.
fn application() -> Vec<Json> {
    let mut shop = deployment(
        "shop",
        &json!({
            "command": ["sh", "-c", SHOP],
            "ports": [{ "name": "public", "containerPort": 8080 }],
            "readinessProbe": { "tcpSocket": { "port": 8081 }, "periodSeconds": 1 },
            "volumeMounts": [{ "name": "data", "mountPath": "/data" }],
        }),
    );
    shop["spec"]["template"]["spec"]["nodeSelector"] =
        json!({ "kubernetes.io/hostname": "server1" });
    let policy = |name, spec| object("networking.k8s.io/v1", "NetworkPolicy", name, &spec);
    let selector = json!({ "matchLabels": { "app": "shop" } });
    vec![
        claim("shop"),
        balancer("shop", 80),
        shop,
        deployment("client", &json!({})),
        policy("deny", json!({ "podSelector": {}, "policyTypes": ["Ingress"] })),
        policy(
            "public",
            json!({ "podSelector": selector, "ingress": [{ "ports": [{ "port": "public" }] }] }),
        ),
    ]
}

/// Asks from outside the cluster.
fn fetch(cluster: &Cluster, address: &str) -> Option<String> {
    let mut curl = cluster.fleet.network.command("curl");
    let output =
        curl.args(["--noproxy", "*", "-sfm1", &format!("http://{address}/")]).output().unwrap();
    output.status.success().then(|| String::from_utf8_lossy_owned(output.stdout))
}

fn page_at(cluster: &Cluster, address: &str) -> String {
    wait_for(&format!("the shop at {address}"), || fetch(cluster, address))
}

fn shop_address(cluster: &Cluster) -> String {
    cluster.wait_for_replicas("shop", "1");
    cluster.kubectl("get pods -l app=shop -o jsonpath={.items[0].status.podIP}")
}

fn is_open_from_server2(cluster: &Cluster, address: &str, port: u16) -> bool {
    let call = format!("busybox timeout 1 busybox wget -qO- http://{address}:{port}/");
    cluster.fleet.network.on(cluster.fleet.machine("server2"), &call).status.success()
}

fn only_the_exception_passes(cluster: &Cluster) {
    let address = wait_for("the shop's current address", || {
        Some(shop_address(cluster)).filter(|address| is_open_from_server2(cluster, address, 8080))
    });
    assert!(!is_open_from_server2(cluster, &address, 8081));
    let script =
        format!("timeout 3 wget -qO- http://shop; ! timeout 1 wget -qO- http://{address}:8081");
    in_pod(cluster, "client", &script);
}

/// The pod is on the shop's node, so its packets never leave the bridge.
fn a_new_pod_is_never_open(cluster: &Cluster) {
    let spec =
        json!({ "podSelector": { "matchLabels": { "run": "eager" } }, "policyTypes": ["Egress"] });
    apply(cluster, &[object("networking.k8s.io/v1", "NetworkPolicy", "eager", &spec)]);
    let on_server1 = json!({ "spec": { "nodeName": "server1" } });
    let call = format!("timeout 3 wget -qO- http://{}:8080", shop_address(cluster));
    for (name, phase) in [("eager", "Failed"), ("free", "Succeeded")] {
        cluster.kubectl(&format!(
            "run {name} --image={IMAGE} --restart=Never '--overrides={on_server1}' --command -- sh -c '{call}; exit $?'"
        ));
        cluster.wait_for_output(&format!("get pod {name} -o jsonpath={{.status.phase}}"), phase);
    }
    cluster.kubectl("delete pod/eager pod/free networkpolicy/eager");
}

fn rules_outlast_a_restart_and_return_after_a_flush(cluster: &Cluster) {
    let address = shop_address(cluster);
    cluster.fleet.on("server1", "systemctl stop k3sup");
    assert_eq!(
        [8080, 8081].map(|port| is_open_from_server2(cluster, &address, port)),
        [true, false]
    );
    cluster.fleet.on("server1", "systemctl start k3sup");
    cluster.fleet.wait_ready(3);
    cluster.fleet.on("server1", "nft delete table inet k3sup_policies");
    wait_for("the rules", || (!is_open_from_server2(cluster, &address, 8081)).then_some(()));
}

fn no_service_takes_a_port_of_the_nodes(cluster: &mut Cluster) {
    cluster.fleet.on("server2", "systemd-run --unit=own busybox httpd -f -p 2222");
    apply(cluster, &[balancer("api", 6443), balancer("second", 80), balancer("git", 2222)]);
    for (name, expected) in [
        ("api", "the nodes need the port 6443/TCP".to_owned()),
        ("second", "the Service default/shop has the port 80/TCP".to_owned()),
        ("git", format!("{NET}.11, {NET}.13")),
    ] {
        let message = format!("get service {name} -o jsonpath={{.status.conditions[0].message}}");
        wait_for(&expected, || cluster.kubectl(&message).starts_with(&expected).then_some(()));
    }
    assert!(cluster.run("doctor", &[]).1.contains("default/second has no address"));
    let edit = cluster
        .try_kubectl(r#"patch service shop --type=merge -p '{"spec":{"ports":[{"port":22}]}}'"#);
    assert!(String::from_utf8_lossy(&edit.stderr).contains("need the TCP ports"), "{edit:?}");
    cluster.kubectl("delete service api second git");
}

pub fn deleting_a_claim_deletes_only_its_directory(cluster: &Cluster) {
    let mut writer = deployment(
        "scratch",
        &json!({ "volumeMounts": [{ "name": "data", "mountPath": "/data" }] }),
    );
    writer["spec"]["template"]["spec"]["nodeSelector"] =
        json!({ "kubernetes.io/hostname": "server3" });
    apply(cluster, &[claim("scratch"), writer]);
    in_pod(cluster, "scratch", "/busybox ln -s .. /data/up; /busybox ln -s /srv /data/srv");
    cluster.fleet.on(
        "server3",
        &format!("touch /srv/kept {STORAGE}/kept; test -L {STORAGE}/pvc-*_default_scratch/up"),
    );
    let volume = cluster.kubectl("get pvc scratch -o jsonpath={.spec.volumeName}");
    cluster.kubectl("delete deployment/scratch pvc/scratch");
    cluster.kubectl(&format!("wait --for=delete pv/{volume} --timeout=120s"));
    assert_eq!(
        cluster.fleet.on("server3", &format!("test -e /srv/kept; ls {STORAGE}")).trim(),
        "kept"
    );
}

fn a_volume_without_a_class_keeps_its_claim(cluster: &mut Cluster) {
    let objects =
        [application(), vec![volumes::host_volume("nas", "server1", "/srv/nas"), claim("nas")]];
    std::fs::write(cluster.file("web.yaml"), list(&objects.concat()).to_string()).unwrap();
    cluster.fleet.on("server1", "mkdir /srv/nas; touch /srv/nas/file");
    cluster.ok("up", &["--yes"]);
    cluster.wait_for_output("get pvc nas -o jsonpath={.spec.volumeName}", "nas");
    wait_for("the default class", || {
        cluster.kubectl("get storageclass").contains("(default)").then_some(())
    });
}

/// The manifest of local-path-provisioner has this class.
fn a_manifest_of_the_class_leaves_it_the_default(cluster: &mut Cluster) {
    let class = json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": { "name": "local-path" },
        "provisioner": "rancher.io/local-path",
        "volumeBindingMode": "WaitForFirstConsumer",
    });
    std::fs::write(cluster.file("class.json"), class.to_string()).unwrap();
    cluster.fleet.common = cluster.fleet.common.replace("[web.yaml]", "[web.yaml, class.json]");
    cluster.ok("up", &["--yes"]);
    assert!(cluster.kubectl("get storageclass").contains("(default)"));
}

fn policies_are_not_turned_off_by_accident(cluster: &mut Cluster) {
    let variables = cluster.fleet.common.clone();
    cluster.fleet.common =
        variables.replace("config: {", r#"config: {"disable-network-policy": true, "#);
    let (code, output) = cluster.run("up", &["--yes"]);
    cluster.fleet.common = variables;
    assert!(code == Some(6) && output.contains("would open the pods on server1"), "{output}");
}

fn an_archive_is_imported_without_a_restart(cluster: &mut Cluster) {
    let archive = cluster.file("extra.tar");
    pods::pack_image(
        "k3sup.test/extra:1",
        tempfile::tempdir().unwrap().path(),
        &["/none"],
        &archive,
    );
    let listed = format!("kubernetes_images: [{},", json!(archive));
    cluster.fleet.common = cluster.fleet.common.replace("kubernetes_images: [", &listed);
    let start =
        |cluster: &Cluster| cluster.fleet.on("server1", "systemctl show -p InvocationID k3sup");
    let before = start(cluster);
    expect(cluster, "up --yes", 0, "on server1, server2, server3: import extra.tar");
    let images = "ctr -a /run/k3sup/containerd/containerd.sock -n k8s.io images list -q";
    assert!(cluster.fleet.on("server3", images).contains("k3sup.test/extra:1"));
    assert_eq!(start(cluster), before);
}

fn container_metrics_have_labels(cluster: &Cluster) {
    wait_for("the shop's metrics", || {
        let metrics = cluster.kubectl("get --raw /api/v1/nodes/server1/proxy/metrics/cadvisor");
        metrics
            .lines()
            .any(|line| line.contains(r#"container="shop""#) && line.contains(IMAGE))
            .then_some(())
    });
}

fn an_address_of_the_pool_leaves_a_dead_host(cluster: &mut Cluster, page: &str) {
    let address = format!("{NET}.220");
    let (code, output) =
        cluster.run("up", &["--yes", "-e", &format!("service_addresses={NET}.12-{address}")]);
    assert!(code != Some(0) && output.contains("which is an address of server2"), "{output}");
    expect(cluster, "up --check -e service_addresses=10.42.0.2-10.42.0.20", 6, "is not within");
    cluster.fleet.common =
        format!("{}    service_addresses: {NET}.200-{address}\n", cluster.fleet.common);
    cluster.ok("up", &["--yes"]);
    assert_eq!(page_at(cluster, &address), page);
    let holds = |cluster: &Cluster, host| cluster.fleet.on(host, "ip -o addr").contains(&address);
    cluster.kubectl("cordon server1 server3");
    wait_for("the address to move", || {
        (holds(cluster, "server2") && !holds(cluster, "server1")).then_some(())
    });
    cluster.kubectl("uncordon server1 server3");
    assert_eq!(page_at(cluster, &address), page);
    cluster.fleet.switch_off("server2");
    let lost_at = std::time::Instant::now();
    assert_eq!(page_at(cluster, &address), page);
    eprintln!("the address has moved after {:?}", lost_at.elapsed());
    cluster.fleet.switch_on("server2");
    cluster.fleet.wait_ready(3);
}

fn all_hosts_lose_their_power(cluster: &mut Cluster, page: &str) {
    for (host, ..) in &HOSTS[..3] {
        cluster.fleet.switch_off(host);
    }
    for (host, ..) in &HOSTS[..3] {
        cluster.fleet.switch_on(host);
    }
    cluster.fleet.wait_ready(3);
    assert_eq!(page_at(cluster, &format!("{NET}.220")), page);
    only_the_exception_passes(cluster);
}

fn all_hosts_lose_their_files(cluster: &mut Cluster, page: &str) {
    cluster.ok("volume", &["backup"]);
    for (host, ..) in &HOSTS[..3] {
        volumes::wipe(cluster, host);
    }
    std::fs::remove_dir_all(cluster.fleet.bundle()).unwrap();
    cluster.ok("restore", &["latest", "--yes"]);
    assert_eq!(page_at(cluster, &format!("{NET}.220")), page);
    only_the_exception_passes(cluster);
}
