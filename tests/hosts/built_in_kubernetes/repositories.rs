//! Each kind of repository outlasts the loss of all nodes, exactly as `doctor` predicts.
//!
//! Each of the four nodes has a volume and a repository of another kind, so one restore tests four.

use std::process::{Command, Stdio};

use serde_json::{Value as Json, json};

use super::cluster::Cluster;
use super::volumes::{Store, advised, apply, configure, expect, wipe};
use crate::fleet::MachineSpec;
use crate::machines::{Login, NET};
use crate::support::kubernetes::VERSION;
use crate::support::prerequisites;

const NAS: MachineSpec = ("nas", 40, Login::Root);

#[test]
#[ignore = "needs Kubernetes and root: run `cargo xtask test`"]
fn doctor_predicts_what_a_restore_brings_back() {
    let hosts = [("server1", 11), ("agent1", 21), ("agent2", 22), ("agent3", 23)];
    let cluster = &mut Cluster::boot(VERSION, &hosts.map(|(name, last)| (name, last, Login::Root)));
    cluster.fleet.common =
        cluster.fleet.common.replace("[web.yaml]", "[]").replace("doctor_image", "#");
    lose_everything_twice(cluster);
}

/// Runs the scenarios on a cluster of four nodes that has not been created yet.
pub fn lose_everything_twice(cluster: &mut Cluster) {
    let nodes: Vec<String> = cluster.nodes().map(str::to_owned).collect();
    let _stores = (configure(cluster), start_nas(cluster));
    let [first, second] = kinds();
    set_repositories(cluster, &nodes, &first);
    assert!(!cluster.ok("up", &[]).contains("EMPTY cluster"));
    let stop_and_start = "systemctl stop k3sup-volumes; systemctl restart $(ls /etc/systemd/system | grep -x 'k3s.*agent.service'); systemctl is-active k3sup-volumes";
    assert_eq!(cluster.fleet.on("agent1", stop_and_start).trim(), "active");
    for node in &nodes {
        create_volume(cluster, node, node);
    }
    create_volume(cluster, "released", &nodes[0]);
    cluster.ok("volume", &["backup", "--no-snapshot"]);
    cluster.kubectl("delete pvc released");
    cluster.wait_for_output("get pv released -o jsonpath={.status.phase}", "Released");
    cluster.ok("snapshot", &["save"]);
    create_volume(cluster, "late", &nodes[0]);
    cluster.ok("volume", &["backup", "late", "--no-snapshot"]);
    let prediction = cluster.run("doctor", &[]).1;
    assert!(prediction.contains("4 of 5 local volumes have a backup"), "{prediction}");
    assert!(prediction.contains("does not have its claim"), "{prediction}");

    lose_everything(cluster, &nodes);
    expect(cluster, "snapshot rehearse --from s3 --volumes", 0, "restored and verified");
    expect(cluster, "up --check", 6, "EMPTY cluster");
    expect(cluster, "restore --snapshot latest --check", 7, "does not have its claim");
    let report = restore(cluster, &nodes, "latest");
    follow_the_advice_for_the_late_claim(cluster, &nodes[0], &report);
    follow_the_advice_for_the_released_volume(cluster, &nodes[0], &report);

    storage_that_is_lost_with_the_nodes_does_not_count(cluster, &nodes);
    set_repositories(cluster, &nodes, &second);
    cluster.ok("up", &[]);
    cluster.ok("volume", &["backup"]);
    let prediction = cluster.run("doctor", &[]).1;
    assert!(prediction.contains("5 of 5 local volumes have a backup"), "{prediction}");
    lose_everything(cluster, &nodes);
    // Empty hosts cannot tell the cluster from before the first restore from the original of a drill.
    let refusal = cluster.run("restore", &["latest", "--check"]).1;
    let advice = refusal.split_once("to use it anyway, name ").expect(&refusal).1;
    assert!(!restore(cluster, &nodes, advice.split(' ').next().unwrap()).contains("NOT RESTORED"));
    assert_files(cluster, "late", &nodes[0]);
    follow_the_advice_for_a_damaged_repository(cluster, &nodes[1]);
}

/// `claim` is in the repository that the REST server keeps.
fn follow_the_advice_for_a_damaged_repository(cluster: &mut Cluster, claim: &str) {
    let mut damage = Command::new("find");
    damage.arg(cluster.file("rest")).args(["-path", "*/data/*", "-type", "f"]);
    assert!(
        damage
            .args(["-exec", "shred", "--exact", "--force", "{}", "+"])
            .status()
            .unwrap()
            .success()
    );
    let (code, output) = cluster.run("snapshot", &["rehearse", "--from", "s3", "--volumes"]);
    assert_ne!(code, Some(0), "{output}");
    let command = advised(&output, &format!("volume default/{claim}: "));
    for command in [&command, &format!("volume backup {claim}")] {
        let (code, output) = cluster.run("volume", &command.split(' ').skip(1).collect::<Vec<_>>());
        assert!(code != Some(0) && output.contains("repository is damaged"), "{output}");
    }
}

/// Returns the variables of the nodes, for two rounds.
fn kinds() -> [[Json; 4]; 2] {
    let s3 = format!("s3:http://{NET}.1:9100/backups/volumes");
    let keys = "[default]\naws_access_key_id=volumes\naws_secret_access_key=volumes-secret\n";
    let sftp_files = json!([
        { "src": "nas_key", "dest": "/root/.ssh/id_ed25519" },
        { "src": "nas_known_hosts", "dest": "/root/.ssh/known_hosts" },
    ]);
    let with = |mut backup: Json, files: Json| {
        backup["password"] = json!("correct horse");
        json!({ "volume_backup": backup, "files": files })
    };
    let plain = |backup| with(backup, json!([]));
    let mount =
        json!({ "path": "/mnt/nas", "src": "/var/spool", "fstype": "none", "opts": "bind" });
    let login = json!({ "RESTIC_REST_USERNAME": "backup", "RESTIC_REST_PASSWORD": "rest-secret" });
    let s3_keys =
        json!({ "AWS_ACCESS_KEY_ID": "volumes", "AWS_SECRET_ACCESS_KEY": "volumes-secret" });
    let key_file = json!({ "AWS_SHARED_CREDENTIALS_FILE": "/etc/backup/keys" });
    [
        [
            with(json!({ "repository": format!("sftp:root@{NET}.40:/srv/volumes") }), sftp_files),
            plain(
                json!({ "repository": s3, "access_key": "volumes", "secret_key": "volumes-secret" }),
            ),
            plain(json!({ "repository": format!("rest:http://backup:rest-secret@{NET}.1:9200/") })),
            with(
                json!({ "repository": s3, "environment": key_file }),
                json!([{ "content": keys, "dest": "/etc/backup/keys" }]),
            ),
        ],
        [
            // The machines cannot mount NFS, so a directory that their loss spares stands in for it.
            plain(json!({ "repository": "/mnt/nas/volumes", "mount": mount, "off_site": true })),
            plain(
                json!({ "repository": format!("rest:http://{NET}.1:9200/"), "environment": login }),
            ),
            plain(json!({ "repository": s3, "environment": s3_keys })),
            with(
                json!({ "repository": s3 }),
                json!([{ "content": keys, "dest": "/root/.aws/credentials" }]),
            ),
        ],
    ]
}

/// Starts a machine for sftp, and restic's REST protocol beside it.
fn start_nas(cluster: &mut Cluster) -> Store {
    cluster.fleet.boot_more(&[NAS]);
    let on_nas = |script| cluster.fleet.on("nas", script);
    let key = on_nas(
        "cd /root/.ssh; ssh-keygen -q -N '' -t ed25519 -f key; cat key.pub >>authorized_keys; cat key",
    );
    let host_key = on_nas("ssh-keyscan -t ed25519 127.0.0.1 2>/dev/null")
        .replace("127.0.0.1", &format!("{NET}.40"));
    std::fs::write(cluster.file("nas_key"), format!("{}\n", key.trim())).unwrap();
    std::fs::write(cluster.file("nas_known_hosts"), host_key).unwrap();
    std::fs::create_dir(cluster.file("rest")).unwrap();
    let mut command = cluster
        .fleet
        .network
        .command(prerequisites::tool("K3SUP_TEST_RCLONE", "restic/bin/rclone"));
    command.args(["serve", "restic", "--config=", "--user=backup", "--pass=rest-secret", "--addr"]);
    command.arg(format!("{NET}.1:9200")).arg(cluster.file("rest"));
    Store(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
}

fn set_repositories(cluster: &Cluster, nodes: &[String], variables: &[Json]) {
    std::fs::create_dir_all(cluster.file("host_vars")).unwrap();
    for (node, variables) in nodes.iter().zip(variables) {
        std::fs::write(cluster.file(&format!("host_vars/{node}.json")), variables.to_string())
            .unwrap();
    }
}

/// Creates a volume for the directory `/srv/data/NAME` on `node`, and its claim.
pub fn create_claim(cluster: &Cluster, name: &str, node: &str) {
    let on_node = json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": [node] });
    let size = json!({ "storage": "1Mi" });
    let volume = json!({
        "capacity": size, "accessModes": ["ReadWriteOnce"], "local": { "path": format!("/srv/data/{name}") },
        "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [on_node] }] } },
    });
    let claim = json!({ "volumeName": name, "storageClassName": "", "accessModes": ["ReadWriteOnce"], "resources": { "requests": size } });
    let object = |kind, spec| json!({ "apiVersion": "v1", "kind": kind, "metadata": { "name": name }, "spec": spec });
    apply(cluster, &[object("PersistentVolume", volume), object("PersistentVolumeClaim", claim)]);
    cluster.wait_for_output(&format!("get pvc {name} -o jsonpath={{.status.phase}}"), "Bound");
}

/// Creates a volume with one file on `node`, and its claim. No pod uses it.
pub fn create_volume(cluster: &Cluster, name: &str, node: &str) {
    cluster
        .fleet
        .on(node, &format!("mkdir -p /srv/data/{name}; echo {name} >/srv/data/{name}/file"));
    create_claim(cluster, name, node);
}

#[track_caller]
fn assert_files(cluster: &Cluster, name: &str, node: &str) {
    assert_eq!(cluster.fleet.on(node, &format!("cat /srv/data/{name}/file")).trim(), name);
}

fn lose_everything(cluster: &mut Cluster, nodes: &[String]) {
    for node in nodes {
        cluster.fleet.on(node, ": >/etc/fstab; rm -rf /srv/data /etc/backup /root/.aws /root/.ssh/id_ed25519 /root/.ssh/known_hosts");
        wipe(cluster, node);
    }
    std::fs::remove_dir_all(cluster.fleet.bundle()).unwrap();
}

fn restore(cluster: &mut Cluster, nodes: &[String], snapshot: &str) -> String {
    let report = cluster.ok("restore", &["--snapshot", snapshot, "--yes"]);
    for node in nodes {
        assert_files(cluster, node, node);
    }
    report
}

fn follow_the_advice_for_the_late_claim(cluster: &mut Cluster, node: &str, report: &str) {
    expect(cluster, "volume ls late", 0, "its claim no longer exists");
    let command = advised(report, "default/late is NOT RESTORED");
    create_claim(cluster, "late", node);
    expect(cluster, &format!("{command} --yes"), 0, "gets the backup");
    assert_files(cluster, "late", node);
}

fn follow_the_advice_for_the_released_volume(cluster: &mut Cluster, node: &str, report: &str) {
    let command =
        advised(report, "default/released is NOT RESTORED, because its claim was deleted");
    cluster.kubectl(r#"patch pv released --type=merge '--patch={"spec":{"claimRef":null}}'"#);
    create_claim(cluster, "released", node);
    expect(cluster, &format!("{command} --yes"), 0, "gets the backup");
    assert_files(cluster, "released", node);
    cluster.kubectl("delete pvc/released pv/released");
}

/// Changes the repositories of the first two nodes. The third and the fourth stay off-site.
fn storage_that_is_lost_with_the_nodes_does_not_count(cluster: &mut Cluster, nodes: &[String]) {
    let [[mut sftp, ..], _] = kinds();
    sftp["files"] = json!([]);
    let on_disk =
        json!({ "volume_backup": { "repository": "/mnt/nas/volumes", "password": "words" } });
    set_repositories(cluster, nodes, &[sftp, on_disk]);
    cluster.fleet.on(&nodes[1], "echo 'nas:/export /mnt/nas nfs nofail,noauto 0 0' >/etc/fstab");
    expect(cluster, "up --accept-inventory", 2, "run `mount /mnt/nas`");
    cluster.fleet.on(&nodes[1], "[ ! -e /mnt/nas ] && : >/etc/fstab");
    let unit = r"mkdir /srv/share; cd /etc/systemd/system
        printf '%s\n' '[Mount]' What=/srv/share Where=/mnt/nas Options=bind '[Install]' WantedBy=multi-user.target >mnt-nas.mount
        systemctl enable mnt-nas.mount";
    cluster.fleet.on(&nodes[1], unit);
    let start = "systemctl start mnt-nas.mount";
    expect(cluster, "up --accept-inventory", 2, &format!("run `{start}`"));
    cluster.fleet.on(&nodes[1], start);
    expect(cluster, "up --accept-inventory", 0, "its backups are lost with that host");
    cluster.ok("volume", &["backup"]);
    let prediction = cluster.run("doctor", &[]).1;
    for text in ["2 of 5 local volumes have a backup", "its own disk", "/root/.ssh/id_ed25519"] {
        assert!(prediction.contains(text), "{text}: {prediction}");
    }
}
