//! What users bring from etcd: its 3.4 client, hardened unit files, and restored data directories.

use std::path::Path;
use std::process::{Command, Output};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, IsCa,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams,
};

use crate::support::etcd::{Etcd, Etcdctl, etcd_program};
use crate::support::member::Member;
use crate::support::three_members::ThreeMembers;
use crate::support::{BINARY, prerequisites, shown, subnet, wait_for};

#[test]
#[ignore = "needs etcdctl: run `cargo xtask test`"]
fn every_etcdctl_maintains_members_by_their_http_urls() {
    let trio = ThreeMembers::new();
    let _members = trio.start_cluster(&[1, 2, 3], &[]);
    let endpoints = [1, 2, 3].map(|member| trio.url(member, 2379)).join(",");
    for program in crate::support::etcd::clients() {
        let etcdctl = Etcdctl { program, endpoints: endpoints.clone(), bundle: None };
        assert_eq!(etcdctl.ok(&["defrag"]).lines().count(), 3);
        assert_eq!(etcdctl.ok(&["endpoint", "hashkv", "--cluster"]).lines().count(), 3);
        let follower = wait_for("a follower", || {
            let all = etcdctl.json(&["endpoint", "status"]);
            all.as_array()?.iter().find_map(|endpoint| {
                let id = endpoint["Status"]["header"]["member_id"].as_u64()?;
                (endpoint["Status"]["leader"].as_u64()? != id).then_some(id)
            })
        });
        // `etcdctl` refuses to move the leader if the endpoints come from the environment.
        let mut command = etcdctl.command(&["move-leader", &format!("{follower:x}")]);
        let moved = command.env_remove("ETCDCTL_ENDPOINTS").args(["--endpoints", &endpoints]);
        let moved = moved.output().unwrap();
        assert!(shown(&moved).contains("Leadership transferred"), "{}", shown(&moved));
    }
}

#[test]
#[ignore = "needs etcd: run `cargo xtask test`"]
fn members_start_from_directories_that_etcd_restored_unless_etcd_used_them() {
    let trio = ThreeMembers::new();
    let snapshot = trio.directory.path().join("snapshot.db");
    let source = Etcd::start();
    let program = etcd_program("etcdctl");
    let etcdctl = Etcdctl { program, endpoints: source.url.clone(), bundle: None };
    etcdctl.ok(&["put", "kept", "value"]);
    etcdctl.ok(&["snapshot", "save", snapshot.to_str().unwrap()]);
    let restore = |member: usize, initial: &[usize]| {
        let name = format!("m{member}");
        let mut command = Command::new(etcd_program("etcdutl"));
        command.current_dir(trio.directory.path()).args(["snapshot", "restore", "snapshot.db"]);
        command.args(["--name", &name, "--data-dir", &name, "--initial-cluster-token", "other"]);
        command.args(["--initial-cluster", &trio.initial(initial)]);
        let output =
            command.args(["--initial-advertise-peer-urls", &trio.url(member, 2380)]).output();
        assert!(output.unwrap().status.success());
    };
    let all = [1, 2, 3];
    for member in all {
        restore(member, &all);
    }
    for _ in ["converted", "restarted"] {
        // As in etcd, the restored membership takes precedence over the flags.
        let mut members = all.map(|member| trio.start(member, &[member], &[]));
        members.iter_mut().for_each(Member::ready);
        let store = trio.store(&all);
        assert_eq!(wait_for("the keys", || store.all().ok()).1.len(), 1);
        assert_eq!(store.members().unwrap().1.len(), 3);
    }

    restore(4, &[4]);
    let (client, peer) = (trio.url(4, 2379), trio.url(4, 2380));
    let flags = ["--data-dir=m4", "--listen-peer-urls", &peer];
    let flags =
        [&flags[..], &["--listen-client-urls", &client, "--advertise-client-urls", &client]];
    let mut etcd =
        Member::start(&etcd_program("etcd"), trio.directory.path(), &flags.concat(), &[]);
    etcd.ready();
    etcd.kill();
    let log = trio.start(4, &[4], &[]).wait_for_exit();
    assert!(log.contains("holds data of etcd itself"), "{log}");
}

/// Writes a CA, a certificate for each name with its index as the serial number, and returns a
/// function that revokes one.
fn write_certificates(dir: &Path, names: &[&str]) -> impl Fn(Option<u64>) + use<> {
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    ca.distinguished_name.push(rcgen::DnType::CommonName, "authority");
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate().unwrap()).unwrap();
    std::fs::write(dir.join("ca.crt"), ca.pem()).unwrap();
    for (serial, name) in (1_u64..).zip(names) {
        let mut leaf = CertificateParams::new([(*name).to_owned()]).unwrap();
        leaf.serial_number = Some(serial.into());
        let key = KeyPair::generate().unwrap();
        let certificate = leaf.signed_by(&key, &ca).unwrap();
        std::fs::write(dir.join(format!("{name}.crt")), certificate.pem()).unwrap();
        std::fs::write(dir.join(format!("{name}.key")), key.serialize_pem()).unwrap();
    }
    let path = dir.join("revoked.crl");
    move |serial| {
        let now = time::OffsetDateTime::now_utc();
        let entry = |serial: u64| RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: now,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: now,
            next_update: now + time::Duration::DAY,
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: serial.map(entry).into_iter().collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        std::fs::write(&path, list.signed_by(&ca).unwrap().pem().unwrap()).unwrap();
    }
}

#[test]
#[ignore = "needs curl: run `cargo xtask test`"]
fn a_hardened_member_admits_only_what_its_flags_allow() {
    let dir = tempfile::tempdir().unwrap();
    let host = subnet::address();
    let revoke = write_certificates(dir.path(), &[&host, "allowed.example", "other.example"]);
    revoke(None);
    let flags = format!(
        "etcd --listen-client-urls https://{host}:2379 --advertise-client-urls https://{host}:2379 \
         --listen-peer-urls https://{host}:2380 --initial-advertise-peer-urls https://{host}:2380 \
         --cert-file {host}.crt --key-file {host}.key --trusted-ca-file ca.crt \
         --peer-cert-file {host}.crt --peer-key-file {host}.key --peer-trusted-ca-file ca.crt \
         --client-crl-file revoked.crl --client-cert-allowed-hostname allowed.example \
         --peer-crl-file revoked.crl --peer-cert-allowed-hostname other.example \
         --cipher-suites TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305,TLS_RSA_WITH_AES_128_GCM_SHA256"
    );
    let flags: Vec<&str> = flags.split(' ').collect();
    let mut member = Member::start(BINARY.as_ref(), dir.path(), &flags, &[]);
    member.ready();
    let curl = |port: u16, name: &str, more: &[&str]| -> Output {
        let mut command = Command::new(prerequisites::program("curl"));
        command.current_dir(dir.path()).args(["-sS", "--cacert", "ca.crt"]).args(more);
        command.args(["--cert", &format!("{name}.crt"), "--key", &format!("{name}.key")]);
        command.arg(format!("https://{host}:{port}/version")).output().unwrap()
    };
    let with_suite =
        |suite| curl(2379, "allowed.example", &["--tls-max", "1.2", "--ciphers", suite]);
    let assert_alert = |output: Output, alert: &str| {
        assert!(!output.status.success() && shown(&output).contains(alert), "{}", shown(&output));
    };
    assert!(curl(2379, "allowed.example", &[]).status.success());
    assert!(with_suite("ECDHE-ECDSA-CHACHA20-POLY1305").status.success());
    assert_alert(with_suite("ECDHE-ECDSA-AES128-GCM-SHA256"), "handshake failure");
    // In TLS 1.2, the client learns of a refusal during the handshake.
    let tls12 = ["--tls-max", "1.2"];
    assert_alert(curl(2379, "other.example", &tls12), "bad certificate");
    assert_alert(curl(2380, "allowed.example", &tls12), "bad certificate");
    revoke(Some(2));
    assert_alert(curl(2379, "allowed.example", &tls12), "certificate revoked");
    revoke(Some(3));
    assert!(curl(2379, "allowed.example", &[]).status.success());
    assert_alert(curl(2380, "other.example", &tls12), "certificate revoked");
}
