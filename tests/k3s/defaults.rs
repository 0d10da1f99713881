//! What a new K3s cluster gets without being asked, and what an existing one keeps.

use crate::support::bucket::{MockS3, Quirks};
use crate::support::k3s::{self, cluster};
use crate::support::{Lab, shown, unchanged_hosts};

const CONFIG: &str = "etc/rancher/k3s/config.yaml";
const IDENTITY: &str = "etc/rancher/k3s/k3sup-identity.json";
const TOKEN: &str = "etc/rancher/k3s/token";

fn read(lab: &Lab, host: &str, path: &str) -> String {
    std::fs::read_to_string(lab.host_dir(host).join(path)).unwrap()
}

fn has_server_token(lab: &Lab) -> bool {
    read(lab, "agent1", TOKEN).contains(cluster(lab)["password"].as_str().unwrap())
}

fn with_s3(s3: &MockS3, more: &str) -> String {
    let keys = "bucket: b, access_key: key, secret_key: hunter2";
    format!("    snapshot: {{s3: {{endpoint: 'http://{}', {keys}{more}}}}}\n", s3.endpoint)
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn a_new_cluster_has_an_agent_token_encrypted_secrets_and_its_own_folder() {
    let s3 = MockS3::start(Quirks::default());
    let lab = k3s::lab(1, 1, &with_s3(&s3, ""));
    k3s::provide_ca(&lab);
    lab.up(&[]);
    assert!(read(&lab, "server1", CONFIG).contains("secrets-encryption: true"));
    assert!(!read(&lab, "server1", &format!("{CONFIG}.d/bootstrap.yaml")).contains("cluster-init"));
    lab.ok(["snapshot", "save", "-i", lab.inventory_path()]);
    assert!(
        s3.snapshots()[0].starts_with(&format!("{}/on-demand-", lab.name)),
        "{:?}",
        s3.snapshots()
    );

    let first = read(&lab, "agent1", TOKEN);
    assert!(!has_server_token(&lab));
    lab.operate_ok(&["token", "rotate"]);
    assert!(read(&lab, "agent1", TOKEN) != first && !has_server_token(&lab));
    assert_eq!(unchanged_hosts(&lab.up(&[])), 2);
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn an_existing_cluster_keeps_its_settings_until_the_advice_of_doctor_is_followed() {
    let s3 = MockS3::start(Quirks::default());
    let earlier = with_s3(&s3, ", folder: ''") + "    config: {secrets-encryption: false}\n";
    let lab = k3s::lab(1, 1, &earlier);
    k3s::provide_ca(&lab);
    lab.up(&[]);
    // These are the files of d91cf300.
    let config = read(&lab, "server1", CONFIG);
    let is_older = |line: &&str| !line.starts_with("agent-token") && !line.starts_with("secrets-");
    let config: String = config.split_inclusive('\n').filter(is_older).collect();
    let server = lab.host_dir("server1");
    std::fs::write(server.join(CONFIG), &config).unwrap();
    std::fs::remove_file(server.join("etc/rancher/k3s/agent-token")).unwrap();
    lab.replace_in_inventory(&earlier, &with_s3(&s3, ""));

    lab.up(&["--accept-inventory"]);
    assert_eq!(read(&lab, "server1", CONFIG), config);
    let saved = lab.ok(["snapshot", "save", "-i", lab.inventory_path()]);
    assert!(s3.snapshots().iter().all(|it| !it.contains('/')), "{saved}: {:?}", s3.snapshots());
    let doctor = || shown(&lab.run(["doctor", "-i", lab.inventory_path()]));
    assert!(
        has_server_token(&lab) && doctor().contains("agent1 has the servers' token"),
        "{}",
        doctor()
    );

    lab.add_vars("    agent_token: of-the-agents\n");
    lab.up(&[]);
    lab.operate_ok(&["token", "rotate"]);
    assert!(!doctor().contains("has the servers' token"), "{}", doctor());

    // Empty hosts cannot tell that their cluster used the top of the bucket.
    lab.lab("kill", "server1");
    std::fs::remove_dir_all(server).unwrap();
    let plan = lab.refused("restore", &["latest", "--check"], 7);
    assert!(plan.contains("on-demand-server1-"), "{plan}");
}

#[test]
fn a_dual_stack_agent_needs_both_addresses() {
    let lab = Lab::new(1, 1);
    lab.add_vars(
        "    distribution: k3s\n    config: {cluster-cidr: '10.42.0.0/16,2001:db8:42::/56'}\n",
    );
    let render = ["render", "config", "--host", "agent1", "-i", lab.inventory_path()];
    let refusal = crate::support::shown(&lab.run(render));
    assert!(refusal.contains("agent1: `cluster-cidr` has an IPv6 network"), "{refusal}");
    lab.ok([&render[..], &["-e", "node_ip=192.0.2.1,2001:db8::1"]].concat());
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn the_volumes_of_a_node_outlast_its_reset() {
    let lab = k3s::lab(1, 1, "");
    lab.up(&[]);
    let volume = lab.host_dir("agent1").join("var/lib/rancher/k3s/storage/pvc-1_shop_db");
    std::fs::create_dir_all(&volume).unwrap();
    std::fs::write(volume.join("rows"), "").unwrap();
    lab.operate_ok(&["reset", "--limit", "agent1"]);
    assert!(volume.join("rows").exists());
}

#[test]
#[ignore = "needs Python 3: run `cargo xtask test`"]
fn reset_does_not_promise_to_keep_the_volumes_of_a_foreign_host() {
    let lab = k3s::lab(1, 1, "");
    lab.up(&[]);
    let reset = ["reset", "-i", lab.inventory_path(), "--limit", "agent1"];
    let question = shown(&lab.run(reset));
    assert!(question.contains("except snapshots and the cluster's volumes?"), "{question}");
    let mut record: serde_json::Value = read(&lab, "agent1", IDENTITY).parse().unwrap();
    record["cluster"]["id"] = "0".repeat(32).into();
    record["cluster"]["name"] = "other".into();
    std::fs::write(lab.host_dir("agent1").join(IDENTITY), record.to_string()).unwrap();
    let question = shown(&lab.run([&reset[..], &["--from-cluster", "other"]].concat()));
    assert!(question.contains("ALL THEIR DATA, except snapshots?"), "{question}");
}
