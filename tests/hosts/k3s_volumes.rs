//! A PostgreSQL under writes, on a volume of local-path-provisioner, outlasts the loss of a real K3s.

use std::path::PathBuf;
use std::process::Command;

use serde_json::json;

use crate::built_in_kubernetes::cluster::{Cluster, HOSTS};
use crate::built_in_kubernetes::repositories;
use crate::built_in_kubernetes::volumes::{self, TWO_HOSTS, apply, in_pod, workload};
use crate::k3s;
use crate::pods::pack_image;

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
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_restores_postgresql_with_its_dump() {
    let cluster = &mut Cluster { fleet: k3s::fleet(&TWO_HOSTS) };
    let image = postgres_image(cluster);
    let _stores = volumes::configure(cluster);
    k3s::enable_components(&mut cluster.fleet, &["local-storage"]);
    k3s::add_images(&mut cluster.fleet, image.to_str().unwrap());
    cluster.ok("up", &[]);
    cluster.kubectl("create namespace shop");
    let env =
        json!([{ "name": "PGDATA", "value": "/data/pg" }, { "name": "PGHOST", "value": "/tmp" }]);
    let container =
        json!({ "image": POSTGRES, "env": env, "securityContext": { "runAsUser": 999 } });
    apply(cluster, &workload("db", "local-path", container, DUMP));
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

    volumes::lose_everything(cluster);
    cluster.ok("restore", &["--snapshot", "latest", "--yes"]);
    assert_rows(cluster, &rows);

    cluster.ok("remove", &["agent1", "--yes", "--no-drain", "--allow-stranded-data"]);
    cluster
        .fleet
        .on("agent1", "cd /var/lib/rancher/k3s; [ ! -e agent ] && ls storage/*_shop_db/dump.sql");
}

#[test]
#[ignore = "needs a real K3s: run `cargo xtask k3s`"]
fn manual_real_k3s_restores_from_each_kind_of_repository() {
    repositories::lose_everything_twice(&mut Cluster { fleet: k3s::fleet(&HOSTS) });
}
