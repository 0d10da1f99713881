//! An application's files outlast the loss of its namespace, of its node and of all machines.

use std::process::{Child, Stdio};

use serde_json::{Value as Json, json};

use super::cluster::{Cluster, HOSTS};
use crate::fleet::MachineSpec;
use crate::machines::NET;
use crate::pods::IMAGE;
use crate::support::kubernetes::VERSION;
use crate::support::{prerequisites, wait_for};

pub const TWO_HOSTS: [MachineSpec; 2] = [HOSTS[0], HOSTS[3]];

/// Only a start on an empty volume writes files, so a pod that is too early changes the checksums.
const WRITER: &str = "cd /data; if [ ! -e rows ]; then dd if=/dev/urandom of=rows bs=1k count=900; \
    /busybox chown -R 999:70 .; /busybox chmod 2750 .; /busybox chmod 640 rows; fi; exec httpd -f";

const FILES: &str = "/var/lib/k3sup/storage/files";

/// A storage server in the machines' network.
pub struct Store(pub Child);

impl Store {
    /// Starts a MinIO with the bucket `backups`.
    fn start(cluster: &Cluster, name: &str, port: u16) -> Self {
        std::fs::create_dir_all(cluster.file(name).join("backups")).unwrap();
        let mut command = cluster
            .fleet
            .network
            .command(prerequisites::tool("K3SUP_TEST_MINIO", "s3/minio/bin/minio"));
        command.args(["server", "--quiet", "--address", &format!("{NET}.1:{port}"), "--certs-dir"]);
        command.args([cluster.file("certs"), cluster.file(name)]);
        command
            .envs([("MINIO_ROOT_USER", name), ("MINIO_ROOT_PASSWORD", &format!("{name}-secret"))]);
        command.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]);
        let store = Self(command.stdout(Stdio::null()).spawn().unwrap());
        let probe = format!(
            "busybox wget -qO- http://{NET}.1:{port}/minio/health/cluster && echo up || true"
        );
        wait_for("MinIO", || cluster.fleet.on("server1", &probe).contains("up").then_some(()));
        store
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts one S3 server for the snapshots and one for the volumes, and adds both to the inventory.
pub fn configure(cluster: &mut Cluster) -> [Store; 2] {
    let restic = prerequisites::tool("K3SUP_TEST_RESTIC", "restic/bin/restic");
    let s3 = json!({ "endpoint": format!("http://{NET}.1:9000"), "bucket": "backups", "access_key": "snapshots", "secret_key": "snapshots-secret" });
    let backup = json!({
        "repository": format!("s3:http://{NET}.1:9100/backups/volumes"),
        "password": "correct horse",
        "access_key": "volumes",
        "secret_key": "volumes-secret",
    });
    let common = &mut cluster.fleet.common;
    *common = format!(
        "{common}    token: saved-token\n    snapshot: {{s3: {s3}}}\n    volume_backup: {backup}\n    volume_restic_binary: {}\n",
        restic.display()
    );
    [Store::start(cluster, "snapshots", 9000), Store::start(cluster, "volumes", 9100)]
}

/// Returns a claim of `class` in the namespace `shop`, and a Deployment on `agent1` that mounts it at `/data`.
pub fn workload(name: &str, class: &str, mut container: Json, dump: &str) -> [Json; 2] {
    container["name"] = json!(name);
    container["volumeMounts"] = json!([{ "name": "data", "mountPath": "/data" }]);
    let pod = json!({
        "terminationGracePeriodSeconds": 1,
        "nodeSelector": { "kubernetes.io/hostname": "agent1" },
        "containers": [container],
        "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": name } }],
    });
    [
        json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": { "name": name, "namespace": "shop", "annotations": { "k3sup-rs/backup-command": dump } },
            "spec": { "storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } },
        }),
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": { "name": name, "namespace": "shop", "labels": { "app": name } },
            "spec": { "selector": { "matchLabels": { "app": name } }, "template": { "metadata": { "labels": { "app": name } }, "spec": pod } },
        }),
    ]
}

/// Returns the [`workload`] `files`, which fills an empty volume.
pub fn writer(class: &str) -> [Json; 2] {
    let container = json!({ "image": IMAGE, "command": ["sh", "-c", WRITER], "readinessProbe": { "tcpSocket": { "port": 80 }, "periodSeconds": 1 } });
    workload("files", class, container, "[ ! -e /tmp/fail ] && echo rows >/data/dump")
}

pub fn apply(cluster: &Cluster, items: &[Json]) {
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": items });
    std::fs::write(cluster.file("objects.json"), list.to_string()).unwrap();
    cluster.kubectl("apply --validate=false -f objects.json");
}

/// Returns the output of `script` in the pod of a Deployment, once it succeeds there.
pub fn in_pod(cluster: &Cluster, deployment: &str, script: &str) -> String {
    wait_for(&format!("`{script}` to succeed in {deployment}"), || {
        std::thread::sleep(std::time::Duration::from_secs(1));
        let output = cluster.try_kubectl(&format!(
            "exec deployment/{deployment} -- sh -ec {}",
            shell_words::quote(script)
        ));
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    })
}

/// Cuts the power of `host`, and starts it without any file of either distribution or of a volume.
pub fn wipe(cluster: &mut Cluster, host: &str) {
    let fleet = &mut cluster.fleet;
    fleet.on(host, "rm -rf /etc/systemd/system/k3s* /etc/systemd/system/*/k3s*");
    fleet.switch_off(host);
    fleet.switch_on(host);
    fleet.network.wait(fleet.machine(host));
    fleet.on(host, "rm -rf /etc/k3sup /etc/rancher /usr/local/*/k3s* /var/lib/k3sup* /var/lib/rancher /var/lib/kubelet/* /var/lib/cni");
}

pub fn lose_everything(cluster: &mut Cluster) {
    for (host, ..) in TWO_HOSTS {
        wipe(cluster, host);
    }
    std::fs::remove_dir_all(cluster.fleet.bundle()).unwrap();
}

/// Returns the names, owners, modes and checksums of the files of [`writer`].
pub fn describe(cluster: &Cluster, namespace: &str) -> String {
    in_pod(
        cluster,
        &format!("files -n {namespace}"),
        "cd /data; /busybox stat -c '%n %u:%g %a' . *; /busybox sha256sum *",
    )
}

#[track_caller]
pub fn expect(cluster: &mut Cluster, line: &str, code: i32, text: &str) {
    let words = shell_words::split(line).unwrap();
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    let (actual, output) = cluster.run(words[0], &words[1..]);
    assert!(actual == Some(code) && output.contains(text), "{line}: {output}");
}

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn a_restore_brings_back_the_files() {
    let cluster = &mut Cluster::boot(VERSION, &TWO_HOSTS);
    cluster.fleet.common =
        cluster.fleet.common.replace("[web.yaml]", "[]").replace("doctor_image", "#");
    let _stores = configure(cluster);
    cluster.ok("up", &[]);
    start_application(cluster);
    expect(cluster, "volume backup", 0, "with dump");
    let original = &describe(cluster, "shop");
    assert!(original.contains(". 999:70 2750") && original.contains("dump"), "{original}");
    crate::scenarios![
        expect(cluster, "up", 0, "nothing to change"),
        mistaken_settings_are_refused(cluster),
        a_failing_dump_is_reported(cluster),
        parts_of_a_backup_are_fetched(cluster, original),
        one_claim_is_restored(cluster, original),
        a_namespace_is_copied(cluster, original),
        a_directory_that_another_claim_uses_is_spared(cluster, original),
        everything_is_restored(cluster, original),
        the_old_cluster_returns_after_an_empty_one_was_created(cluster, original),
        a_dead_node_is_replaced(cluster, original),
        a_host_that_is_reinstalled_during_an_outage_gets_its_files(cluster, original),
        a_drain_spares_a_job_without_retries(cluster),
        a_drain_spares_a_pod_whose_key_is_gone(cluster),
        remove_spares_a_claim_that_is_being_deleted(cluster),
        remove_leaves_the_files(cluster),
        the_backup_of_a_node_without_a_host_is_restored_elsewhere(cluster),
        a_snapshot_from_before_a_rotation_elsewhere_is_superseded(cluster),
    ];
}

pub fn host_volume(name: &str, node: &str, path: &str) -> Json {
    let on_node = json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": [node] });
    let spec = json!({
        "capacity": { "storage": "1Mi" },
        "accessModes": ["ReadWriteOnce"],
        "hostPath": { "path": path, "type": "DirectoryOrCreate" },
        "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [on_node] }] } },
    });
    json!({ "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": name }, "spec": spec })
}

fn start_application(cluster: &Cluster) {
    let volume = host_volume("files", "agent1", FILES);
    let [claim, deployment] = writer("");
    cluster.kubectl("create namespace shop");
    apply(cluster, &[volume, claim, deployment]);
    cluster.wait_for_replicas("files -n shop", "1");
}

fn mistaken_settings_are_refused(cluster: &mut Cluster) {
    let good = cluster.fleet.common.clone();
    for (old, new, reason) in [
        ("volumes-secret", "snapshots-secret", "agents would get the keys"),
        ("correct horse", "wrong horse", "does not open"),
    ] {
        cluster.fleet.common = good.replace(old, new);
        let (code, output) = cluster.run("up", &["--diff"]);
        cluster.fleet.common.clone_from(&good);
        assert!(code != Some(0) && output.contains(reason), "{output}");
        assert!(
            !["s-secret", "horse", "RESTIC_PASSWORD"].iter().any(|it| output.contains(it)),
            "{output}"
        );
    }
    let variables = cluster
        .fleet
        .command(&["volume", "env", "agent1", "-i", &cluster.fleet.inventory()])
        .output()
        .unwrap();
    let script = format!(
        "{} k3sup-restic --no-cache --no-lock dump latest {FILES}/dump",
        String::from_utf8_lossy(&variables.stdout)
    );
    assert_eq!(cluster.fleet.on("server1", &script).trim(), "rows");
}

fn a_failing_dump_is_reported(cluster: &mut Cluster) {
    cluster.fleet.on("agent1", "systemctl stop k3sup-volumes");
    expect(cluster, "status", 0, "k3sup-volumes is not running");
    cluster.fleet.on("agent1", "systemctl start k3sup-volumes");
    assert!(!cluster.ok("status", &[]).contains("k3sup-volumes is not running"));
    in_pod(cluster, "files -n shop", ">/tmp/fail");
    expect(cluster, "volume backup files --no-snapshot", 2, "of the pod shop/files-");
    expect(cluster, "status", 0, "volume shop/files: its last backup failed");
    expect(cluster, "doctor", 1, "1 of 1 local volumes have a backup");
}

fn parts_of_a_backup_are_fetched(cluster: &mut Cluster, original: &str) {
    let (file, tree) = (cluster.file("fetched"), cluster.file("tree"));
    let fetch = format!("volume fetch shop/files rows --to {}", file.display());
    expect(cluster, &fetch, 0, "fetched");
    let sum = std::process::Command::new("sha256sum").arg(&file).output().unwrap().stdout;
    assert!(original.contains(str::from_utf8(&sum[..64]).unwrap()), "{original}");
    expect(cluster, &fetch, 5, "exists");
    expect(cluster, &format!("volume fetch files / --to {}", tree.display()), 0, "tree");
    assert_eq!(std::fs::read(tree.join("rows")).unwrap(), std::fs::read(file).unwrap());
    expect(cluster, "volume fetch shop/files row", 5, "rows");
    assert_eq!(describe(cluster, "shop"), original);
}

fn one_claim_is_restored(cluster: &mut Cluster, original: &str) {
    expect(cluster, "volume restore shop/files --yes", 6, "has files");
    let stop = "-n shop scale --replicas=0 deployment/files";
    expect(
        cluster,
        "volume restore shop/files --yes --overwrite",
        2,
        &format!("run `kubectl {stop}`"),
    );
    cluster.kubectl(stop);
    cluster.wait_for_output("-n shop get pods -o name", "");
    // The service repeats the failed backup 30 s after its start, and must not save the damage.
    cluster.fleet.on("agent1", &format!("systemctl stop k3sup-volumes; echo damage >{FILES}/rows"));
    expect(cluster, "volume restore shop/files --yes --overwrite", 0, "its former files are in");
    cluster.fleet.on("agent1", "systemctl start k3sup-volumes");
    cluster.kubectl("-n shop scale deployment/files --replicas=1");
    assert_eq!(describe(cluster, "shop"), original);
}

fn a_namespace_is_copied(cluster: &mut Cluster, original: &str) {
    expect(
        cluster,
        "restore --snapshot latest --namespace shop --into copy --live --yes",
        0,
        "with the files of shop/files",
    );
    assert_eq!(describe(cluster, "copy"), original);
    in_pod(cluster, "files -n copy", "echo changed >/data/rows");
    assert_eq!(describe(cluster, "shop"), original);
}

fn a_directory_that_another_claim_uses_is_spared(cluster: &mut Cluster, original: &str) {
    let [mut claim, _] = workload("inner", "", json!({}), "true");
    claim["metadata"]["namespace"] = json!("default");
    let spec = json!({ "capacity": { "storage": "1Mi" }, "accessModes": ["ReadWriteOnce"], "hostPath": { "path": format!("{FILES}/inner") } });
    apply(
        cluster,
        &[
            json!({ "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": "inner" }, "spec": spec }),
            claim,
        ],
    );
    cluster.wait_for_output("get pvc inner -o jsonpath={.status.phase}", "Bound");
    expect(
        cluster,
        "volume restore shop/files --yes --overwrite",
        2,
        "also holds the files of default/inner",
    );
    cluster.kubectl("-n shop delete deployment/files pvc/files pv/files");
    expect(cluster, "restore --snapshot latest --namespace shop --yes", 0, "storage/files-shop-");
    assert_eq!(describe(cluster, "shop"), original);
}

fn everything_is_restored(cluster: &mut Cluster, original: &str) {
    lose_everything(cluster);
    expect(
        cluster,
        "restore --snapshot latest --check -e volume_restore_except=files",
        5,
        "has no effect",
    );
    expect(cluster, "restore --snapshot latest --yes", 0, "gets the backup");
    assert_eq!(describe(cluster, "shop"), original);
    cluster.fleet.on("agent1", "systemctl is-active k3sup-volumes");
}

/// Returns the arguments of the command that the line of `output` with `subject` advises.
#[track_caller]
pub fn advised(output: &str, subject: &str) -> String {
    let line = output.lines().find(|it| it.contains(subject)).expect(output);
    let mut quoted = line.split('`').skip(1).step_by(2);
    quoted.find_map(|it| it.strip_prefix("k3sup-rs ")).expect(line).to_owned()
}

fn the_old_cluster_returns_after_an_empty_one_was_created(cluster: &mut Cluster, original: &str) {
    lose_everything(cluster);
    let refusal = cluster.run("up", &[]).1;
    let advice = advised(&refusal, "bring that cluster back");
    let without_snapshots = r#"up -e '{"snapshot": {"retention": 5}}' --accept-inventory"#;
    expect(cluster, without_snapshots, 2, "the repository of agent1 has backups");
    cluster.ok("up", &["--allow-empty-cluster"]);
    cluster.ok("snapshot", &["save"]);
    expect(cluster, &format!("{advice} --yes"), 0, "gets the backup");
    assert_eq!(describe(cluster, "shop"), original);
    cluster.ok("snapshot", &["save"]);
}

fn a_dead_node_is_replaced(cluster: &mut Cluster, original: &str) {
    wipe(cluster, "agent1");
    expect(
        cluster,
        "replace agent1 --yes --force",
        0,
        "are restored if the new node lacks them; its last backup",
    );
    assert_eq!(describe(cluster, "shop"), original);
}

fn a_host_that_is_reinstalled_during_an_outage_gets_its_files(
    cluster: &mut Cluster,
    original: &str,
) {
    cluster.fleet.on("server1", "systemctl stop k3sup");
    wipe(cluster, "agent1");
    expect(cluster, "up", 0, "gets the backup");
    assert_eq!(describe(cluster, "shop"), original);
}

fn a_snapshot_from_before_a_rotation_elsewhere_is_superseded(cluster: &mut Cluster) {
    cluster.ok("snapshot", &["save"]);
    cluster.fleet.common = cluster.fleet.common.replace("    token: saved-token\n", "");
    cluster.ok("token", &["rotate", "--yes"]);
    std::fs::remove_dir_all(cluster.fleet.bundle()).unwrap();
    let inventory = cluster.fleet.inventory();
    let report = cluster.fleet.run(&["doctor", "-i", &inventory, "-o", "json"]).stdout;
    let report: Json = serde_json::from_slice(&report).unwrap();
    let mut findings = report["findings"].as_array().unwrap().iter();
    let finding = findings.find(|it| it["message"].as_str().unwrap().contains("needs a token"));
    let advice = finding.unwrap_or_else(|| panic!("{report:#}"))["action"].as_str().unwrap();
    for command in advice.split('`').filter_map(|it| it.strip_prefix("k3sup-rs ")) {
        expect(cluster, command.split(" -i ").next().unwrap(), 0, "");
    }
    let prediction = cluster.run("doctor", &[]).1;
    assert!(
        !prediction.contains("needs a token") && prediction.contains("a copy of"),
        "{prediction}"
    );
}

fn a_drain_spares_a_job_without_retries(cluster: &mut Cluster) {
    let container = json!({ "name": "work", "image": IMAGE, "command": ["sleep", "900"] });
    let pod = json!({ "restartPolicy": "Never", "nodeName": "agent1", "terminationGracePeriodSeconds": 0, "containers": [container] });
    let spec = json!({ "backoffLimit": 0, "template": { "spec": pod } });
    apply(
        cluster,
        &[
            json!({ "apiVersion": "batch/v1", "kind": "Job", "metadata": { "name": "once" }, "spec": spec }),
        ],
    );
    let phase = "get pods -l job-name=once -o jsonpath={..status.phase}";
    cluster.wait_for_output(phase, "Running");
    expect(cluster, "reboot --all --limit agent1 --check", 7, "for the Job default/once");
    expect(
        cluster,
        "reboot --all --limit agent1 --yes -e drain_timeout=2s",
        2,
        "would not be retried",
    );
    assert_eq!(cluster.kubectl(phase), "Running");
    cluster.kubectl("delete job once");
}

fn a_drain_spares_a_pod_whose_key_is_gone(cluster: &mut Cluster) {
    cluster.kubectl("-n shop create configmap settings --from-literal=port=80");
    cluster.kubectl("-n shop set env deployment/files --from=configmap/settings");
    cluster.kubectl("-n shop rollout status deployment/files --timeout=300s");
    cluster.kubectl(r#"-n shop patch configmap settings '--patch={"data":{"port":null}}'"#);
    expect(
        cluster,
        "reboot --all --limit agent1 --yes",
        6,
        "the ConfigMap settings has no key port",
    );
    cluster.kubectl(r#"-n shop patch configmap settings '--patch={"data":{"port":"80"}}'"#);
}

fn remove_spares_a_claim_that_is_being_deleted(cluster: &mut Cluster) {
    let container = json!({ "image": IMAGE, "command": ["httpd", "-f"] });
    let [mut claim, deployment] = workload("doomed", "", container, "true");
    claim["spec"]["volumeName"] = json!("doomed");
    apply(cluster, &[host_volume("doomed", "agent1", "/tmp/doomed"), claim, deployment]);
    cluster.wait_for_replicas("doomed -n shop", "1");
    cluster.kubectl("-n shop delete pvc doomed --wait=false");
    let (code, output) = cluster.run("remove", &["agent1", "--yes", "--allow-stranded-data"]);
    assert!(code != Some(0) && output.contains("shop/doomed is being deleted"), "{output}");
    cluster.kubectl("-n shop delete deployment/doomed pvc/doomed pv/doomed");
}

fn the_backup_of_a_node_without_a_host_is_restored_elsewhere(cluster: &mut Cluster) {
    cluster.fleet.groups.remove("agents");
    let plan = cluster.run("restore", &["--snapshot", "latest", "--check"]).1;
    let advice = advised(&plan, "the inventory has no host of its node's name");
    cluster.kubectl("-n shop delete pvc/files pv/files");
    let [mut claim, _] = writer("");
    claim["spec"]["volumeName"] = json!("moved");
    apply(cluster, &[host_volume("moved", "server1", "/srv/moved"), claim]);
    cluster.wait_for_output("-n shop get pvc files -o jsonpath={.status.phase}", "Bound");
    expect(cluster, &format!("{advice} --yes"), 0, "gets the backup");
    assert_eq!(cluster.fleet.on("server1", "cat /srv/moved/dump").trim(), "rows");
}

fn remove_leaves_the_files(cluster: &mut Cluster) {
    expect(cluster, "reset", 9, "its files are DELETED");
    cluster.kubectl("-n shop delete deployment/files");
    let remove = "remove agent1 --yes --no-drain";
    expect(cluster, remove, 6, "no node would have the files of shop/");
    expect(cluster, &format!("{remove} --allow-stranded-data"), 0, "its files stay on that host");
    let left = cluster.fleet.on("agent1", "find /var/lib/k3sup /usr/local/bin -type f | sort");
    assert_eq!(left.trim(), format!("{FILES}/dump\n{FILES}/rows"));
}
