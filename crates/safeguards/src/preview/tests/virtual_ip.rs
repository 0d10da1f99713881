//! The files that keep the virtual IP of K3s available.

use serde_json::json;

use super::{INVENTORY, render};

#[test]
#[cfg(target_os = "linux")]
fn only_a_start_of_k3s_makes_the_address_wait_for_flannel() {
    let dir = tempfile::tempdir().unwrap();
    let vars = [
        ("distribution", json!("k3s")),
        ("layout", json!({ "data_dir": ".", "bin_dir": ".", "service": "k3s" })),
        ("k3sup_vip", super::awkward_text::vrrp_instance()),
    ];
    let check = render(INVENTORY, "server1", "virtual-ip/check.sh.j2", &vars);
    let check = check.replace("/run/", "./").replace("exec ", "true ");
    let passes_after = |event: &str| {
        let script = format!("echo $$ >keepalived-k3sup.pid; {event}\n{check}");
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", &script]).current_dir(&dir).status().unwrap().success()
    };
    assert!(!passes_after(
        "mkdir -p agent/etc/flannel flannel server; touch -d -9sec k3s.pid server/token"
    ));
    assert!(passes_after("touch -d -5sec flannel/subnet.env"));
    assert!(passes_after("touch server/token"));
    assert!(!passes_after("touch k3s.pid"));
}

#[test]
fn a_server_without_etcd_does_not_need_the_address_to_start() {
    for (lacks_etcd, server) in [(false, "192.0.2.9"), (true, "192.0.2.12")] {
        let vars = [
            ("api_vip", json!("192.0.2.9")),
            ("api_endpoint", json!("192.0.2.9")),
            ("enter", json!(false)),
            ("peers", json!(["https://192.0.2.12:6443"])),
            ("k3s_config", json!({ "disable-etcd": lacks_etcd })),
        ];
        let text = render(INVENTORY, "server1", "k3s/bootstrap.yaml.j2", &vars);
        assert!(text.contains(server), "{text}");
    }
}
