//! A lab behind HAProxy: requests keep succeeding while each server in turn is killed, and during a
//! reload.

use std::time::{Duration, Instant};

use k3sup_rs_store::rpc::client::connect;
use k3sup_rs_store::rpc::pb::etcdserverpb as pb;

use crate::support::store::Store;
use crate::support::{Lab, prerequisites, shown, unchanged_hosts, wait_for};

/// Returns a lab with three servers and a load balancer.
fn load_balanced_lab(patient: bool) -> Lab {
    prerequisites::file("/usr/sbin/haproxy");
    let lab = Lab::new(3, 0);
    let mut text = std::fs::read_to_string(&lab.inventory).unwrap();
    text.push_str("    loadbalancers:\n");
    if patient {
        // A loaded machine responds slowly, and these tests are not about health checks.
        text.push_str(
            "      vars: {loadbalancer_check_interval: 9s, loadbalancer_check_timeout: 9s}\n",
        );
    }
    text.push_str("      hosts:\n");
    text.push_str("        lb1: {ansible_host: ");
    text.push_str(&address(&lab));
    text.push_str("}\n");
    std::fs::write(&lab.inventory, text).unwrap();
    lab
}

fn address(lab: &Lab) -> String {
    format!("{}.31", lab.net)
}

/// Returns the number of healthy voters.
fn healthy(lab: &Lab) -> usize {
    let Some(status) = lab.status() else { return 0 };
    let members = status["members"].as_array().unwrap().iter();
    members.filter(|member| member["healthy"] == true && member["voter"] == true).count()
}

#[test]
#[ignore = "needs HAProxy: run `cargo xtask test`"]
fn requests_through_haproxy_survive_the_loss_of_each_server() {
    let lab = load_balanced_lab(false);
    lab.up(&[]);
    let second = lab.up(&[]);
    assert_eq!(unchanged_hosts(&second), 4, "{second}");
    let store = Store::at(&lab, &[format!("https://{}:2379", address(&lab))]);
    for number in 1..=3 {
        let server = format!("server{number}");
        wait_for("a put while all is well", || store.put(&server, "before").ok());
        lab.lab("kill", &server);
        let killed = Instant::now();
        let mut tries = 0;
        wait_for("a put through the load balancer", || {
            tries += 1;
            store.put(&server, "after").ok()
        });
        eprintln!("{server} killed: put number {tries} went through after {:?}", killed.elapsed());
        // HAProxy may detect the dead server only now, and close the connections to it.
        let value = wait_for("a get", || store.get(&server, false).ok());
        assert_eq!(value.as_deref(), Some("after"));
        lab.lab("start", &server);
        wait_for("three healthy voters", || (healthy(&lab) == 3).then_some(()));
    }
}

#[test]
#[ignore = "needs HAProxy: run `cargo xtask test`"]
fn a_reload_keeps_connections_and_refuses_none() {
    let lab = load_balanced_lab(true);
    lab.up(&[]);
    let endpoint = format!("https://{}:2379", address(&lab));
    let tls = lab.tls();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut client =
        runtime.block_on(async { connect(std::slice::from_ref(&endpoint), Some(&tls)) }).unwrap();
    let create =
        pb::WatchCreateRequest { key: "watched".into(), ..pb::WatchCreateRequest::default() };
    let request = pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
    };
    let requests = tokio_stream::iter([request]);
    // Keep the request stream open for as long as the event stream.
    let requests = tokio_stream::StreamExt::chain(requests, futures::stream::pending());
    let mut events = runtime
        .block_on(async { client.watch.watch(requests).await })
        .expect("a watch through the load balancer")
        .into_inner();
    let created = runtime.block_on(events.message()).unwrap().unwrap();
    assert!(created.created, "{created:?}");

    let stop = std::sync::atomic::AtomicBool::new(false);
    let target = format!("{}:2379", address(&lab));
    let refused = std::thread::scope(|scope| {
        let caller = scope.spawn(|| {
            let mut refused = Vec::new();
            while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                refused.extend(std::net::TcpStream::connect(&target).err());
                std::thread::sleep(Duration::from_millis(2));
            }
            refused
        });
        let output =
            lab.run(["up", "-i", lab.inventory_path(), "--yes", "-e", "loadbalancer_drain=2h"]);
        stop.store(true, std::sync::atomic::Ordering::Relaxed);
        assert!(output.status.success(), "{}", shown(&output));
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(stdout.contains("Reload HAProxy"), "{stdout}");
        caller.join().unwrap()
    });
    assert!(refused.is_empty(), "{refused:?}");
    let store = Store::at(&lab, &[endpoint]);
    wait_for("a put through the new process", || store.put("watched", "now").ok());
    let event = runtime
        .block_on(async { tokio::time::timeout(Duration::from_secs(60), events.message()).await });
    let event =
        event.expect("an event").expect("the old connection is still open").expect("a message");
    assert!(!event.events.is_empty(), "{event:?}");
}

#[test]
#[ignore = "needs HAProxy: run `cargo xtask test`"]
fn a_configuration_that_haproxy_refuses_does_not_replace_the_running_one() {
    let lab = load_balanced_lab(true);
    lab.up(&[]);
    let config = lab.host_dir("lb1").join("etc/haproxy/haproxy.cfg");
    let before = std::fs::read_to_string(&config).unwrap();
    let output =
        lab.run(["up", "-i", lab.inventory_path(), "--yes", "-e", "loadbalancer_drain=999999d"]);
    assert_eq!(output.status.code(), Some(2), "{}", shown(&output));
    let printed = shown(&output);
    assert!(printed.contains("haproxy -c -f") && printed.contains("hard-stop-after"), "{printed}");
    assert_eq!(std::fs::read_to_string(&config).unwrap(), before);
    let store = Store::at(&lab, &[format!("https://{}:2379", address(&lab))]);
    wait_for("a put through the old configuration", || store.put("still", "here").ok());
}
