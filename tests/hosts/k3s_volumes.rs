//! A PostgreSQL under writes, on a volume of local-path-provisioner, outlasts the loss of a real K3s.

use std::path::PathBuf;
use std::process::Command;

use serde_json::json;

use crate::built_in_kubernetes::cluster::Cluster;
use crate::built_in_kubernetes::volumes::{self, TWO_HOSTS, apply, in_pod, workload};
use crate::pods::{IMAGE, pack_image};
use crate::support::prerequisites;

const POSTGRES: &str = "k3sup.test/postgres:1";

/// Copies this machine's PostgreSQL and its libraries into the working directory.
const PACK: &str = r#"mkdir -p bin etc; mkdir -m 1777 tmp; cp "$0/bin/busybox" bin
    for name in sh sleep rm mv; do ln -s busybox bin/$name; done
    echo postgres:x:999:999::/tmp:/bin/sh >etc/passwd
    cp -rL --parents /usr/share/postgresql /usr/share/zoneinfo/UTC /usr/lib/postgresql/*/lib/plpgsql.so /usr/lib/postgresql/*/lib/dict_snowball.so .
    for name in postgres initdb psql pg_dump; do
        program=$(ls /usr/lib/postgresql/*/bin/$name | tail -1)
        cp -L --parents $program $(ldd $program | grep -o '/[^ ]*') .; ln -s $program bin
    done"#;

/// Each transaction adds two rows whose sum is zero.
const RUN: &str = "[ -e $PGDATA ] || initdb; rm -f $PGDATA/postmaster.pid; postgres -k /tmp &
    while sleep 0.2; do psql -qc 'create table if not exists t (n int); insert into t values (1); insert into t values (-1)' 2>/dev/null; done";

const DUMP: &str = "pg_dump -f /data/dump.new && mv /data/dump.new /data/dump.sql";

fn postgres_image(cluster: &Cluster) -> PathBuf {
    let (files, archive) = (tempfile::tempdir().unwrap(), cluster.file("postgres.tar"));
    let status = Command::new("sh")
        .args(["-ec", PACK])
        .arg(crate::machines::tree())
        .current_dir(&files)
        .status();
    assert!(status.unwrap().success());
    pack_image(POSTGRES, files.path(), &["sh", "-c", RUN], &archive);
    archive
}

fn start_provisioner(cluster: &Cluster) {
    let program =
        prerequisites::variable("K3SUP_TEST_LOCAL_PATH", "a static local-path-provisioner");
    let paths = json!({ "nodePathMap": [{ "node": "DEFAULT_PATH_FOR_NON_LISTED_NODES", "paths": ["/var/lib/rancher/k3s/storage"] }] });
    let helper = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "helper" }, "spec": { "containers": [{ "name": "helper", "image": IMAGE }] } });
    let data = json!({
        "config.json": paths.to_string(),
        "helperPod.yaml": helper.to_string(),
        "setup": "/busybox mkdir -m 0777 -p \"$VOL_DIR\"",
        "teardown": "/busybox rm -rf \"$VOL_DIR\"",
    });
    let class = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": { "name": "local", "annotations": { "defaultVolumeType": "local" } },
        "provisioner": "rancher.io/local-path", "volumeBindingMode": "WaitForFirstConsumer",
    });
    apply(
        cluster,
        &[
            class,
            json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "local-path-config" }, "data": data }),
        ],
    );
    std::fs::copy(program, cluster.fleet.machine("server1").root.join("opt/provisioner")).unwrap();
    let options =
        "--kubeconfig /etc/rancher/k3s/k3s.yaml --namespace default --service-account-name default";
    cluster.fleet.on("server1", &format!("systemd-run /opt/provisioner start {options}"));
}

/// Loads the dump into a new database, and compares it and the restored one with the `rows` before the backup.
fn assert_rows(cluster: &Cluster, rows: &str) {
    let query = format!("-Atc 'select sum(n), count(*) >= {} from t'", rows.trim());
    let load = "psql -qc 'drop database if exists d' -c 'create database d'; psql -qf /data/dump.sql d >/dev/null";
    assert_eq!(
        in_pod(cluster, "db -n shop", &format!("{load}; psql {query} d; psql {query}")),
        "0|t\n0|t\n"
    );
}

#[test]
#[ignore = "needs a real K3s: set K3SUP_TEST_K3S"]
fn manual_real_k3s_restores_postgresql_with_its_dump() {
    let cluster = &mut Cluster { fleet: crate::k3s::fleet(&TWO_HOSTS) };
    let image = postgres_image(cluster);
    let _stores = volumes::configure(cluster);
    let busybox = cluster.file("busybox.tar").display().to_string();
    cluster.fleet.common =
        cluster.fleet.common.replace(&busybox, &json!([busybox, image]).to_string());
    // Old releases of K3s reach S3 only over TLS, so the snapshot is kept as a file.
    cluster.fleet.common = cluster.fleet.common.replace("snapshot: ", "# ");
    cluster.ok("up", &[]);
    start_provisioner(cluster);
    cluster.kubectl("create namespace shop");
    let env =
        json!([{ "name": "PGDATA", "value": "/data/pg" }, { "name": "PGHOST", "value": "/tmp" }]);
    let container =
        json!({ "image": POSTGRES, "env": env, "securityContext": { "runAsUser": 999 } });
    apply(cluster, &workload("db", "local", container, DUMP));
    let rows = in_pod(
        cluster,
        "db -n shop",
        "n=$(psql -Atc 'select count(*) from t'); [ $n -gt 50 ]; echo $n",
    );
    assert!(cluster.ok("volume", &["backup"]).contains("with dump"));

    cluster.kubectl("delete namespace shop");
    cluster.wait_for_output("get pv -o name", "");
    cluster.ok("restore", &["--snapshot", "latest", "--namespace", "shop", "--yes"]);
    assert_rows(cluster, &rows);

    let snapshot = cluster.file("snapshot").display().to_string();
    cluster.ok("snapshot", &["fetch", "latest", "--plain", "-o", &snapshot]);
    volumes::lose_everything(cluster);
    cluster.ok("restore", &["--snapshot", &snapshot, "--yes"]);
    assert_rows(cluster, &rows);

    cluster.ok("remove", &["agent1", "--yes", "--no-drain"]);
    cluster
        .fleet
        .on("agent1", "cd /var/lib/rancher/k3s; [ ! -e agent ] && ls storage/*_shop_db/dump.sql");
}
