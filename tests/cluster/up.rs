//! `up` from an inventory to a running cluster, including failures, with real processes over real
//! SSH.

use crate::support::{Lab, shown, unchanged_hosts, wait_for};

/// Asserts the state that `up` waited for: all nodes have joined and all servers vote. Health is
/// only awaited, because a member may be slow to respond at any moment.
#[track_caller]
fn assert_joined(lab: &Lab, servers: usize, nodes: usize) {
    let status = lab.wait_for_status();
    let members = status["members"].as_array().unwrap();
    assert_eq!(members.len(), servers, "{status:#}");
    assert!(members.iter().all(|member| member["voter"] == true), "{status:#}");
    assert_eq!(status["nodes"].as_array().unwrap().len(), nodes, "{status:#}");
    lab.wait_until_healthy(servers, nodes);
}

#[test]
fn one_command_makes_a_cluster_and_a_second_one_changes_nothing() {
    let lab = Lab::new(3, 2);
    let first = lab.up(&[]);
    assert!(first.lines().count() <= 40 && !first.contains("Install the binary"), "{first}");
    for part in [
        "Set up the servers, one at a time\n  server1: ",
        " changes (",
        "\nagent2  : changed\n",
        "changed 5 of 5",
    ] {
        assert!(first.contains(part), "{part}: {first}");
    }
    let last = "The cluster is up: 3 servers, 2 agents; only the store, without Kubernetes.\n";
    assert!(first.ends_with(last) && first.contains("\n  only the store: "), "{first}");
    assert_joined(&lab, 3, 5);
    let nodes = wait_for("five nodes to be shown as ready", || {
        let nodes = lab.ok(["nodes", "-i", lab.inventory_path()]);
        (nodes.matches(" Ready ").count() == 5).then_some(nodes)
    });
    assert_eq!(nodes.matches("control-plane,etcd").count(), 3, "{nodes}");

    let second = lab.up(&["-v"]);
    assert!(first.contains("To inspect") && !second.contains("To inspect"), "{first}{second}");
    assert_eq!(unchanged_hosts(&second), 5, "{second}");
    let trips = second.lines().filter_map(|line| {
        line.split_whitespace().find_map(|word| word.strip_prefix("round_trips="))
    });
    let trips: Vec<u64> = trips.map(|count| count.parse().unwrap()).collect();
    assert_eq!(trips.len(), 5, "{second}");
    assert!(trips.iter().all(|count| *count <= 2), "{second}");
    let check = lab.run(["up", "-i", lab.inventory_path(), "--check"]);
    assert_eq!(check.status.code(), Some(0), "{}", shown(&check));
    let third = lab.up(&[]);
    assert!(third.lines().count() <= 15 && third.contains("nothing to change"), "{third}");
    quiet_check_reports_only_drift(&lab);
}

/// `up --check --quiet` prints nothing until a host drifts from the desired state.
fn quiet_check_reports_only_drift(lab: &Lab) {
    let quiet = || lab.run(["up", "-i", lab.inventory_path(), "--check", "--quiet"]);
    let silent = quiet();
    assert_eq!(silent.status.code(), Some(0), "{}", shown(&silent));
    assert!(silent.stdout.is_empty() && silent.stderr.is_empty(), "{}", shown(&silent));
    let events = lab.run(["up", "-i", lab.inventory_path(), "--check", "-q", "--output", "json"]);
    assert!(events.status.success() && events.stdout.starts_with(b"{"), "{}", shown(&events));
    std::fs::write(lab.host_dir("agent1").join("etc/k3sup/config.yaml"), "debug: true\n").unwrap();
    let drifted = quiet();
    assert_eq!(drifted.status.code(), Some(7), "{}", shown(&drifted));
    let report = String::from_utf8_lossy(&drifted.stdout).into_owned();
    assert!(
        report.contains("  agent1: ") && report.contains("Write the configuration"),
        "{report}"
    );
    assert!(report.lines().count() <= 12, "{report}");
}

#[test]
fn a_check_touches_nothing() {
    let lab = Lab::new(1, 0);
    let output = lab.run(["up", "-i", lab.inventory_path(), "--check", "--diff"]);
    assert_eq!(output.status.code(), Some(7), "{}", shown(&output));
    assert!(!shown(&output).contains("error:"), "{}", shown(&output));
    assert!(lab.status().is_none());
    assert!(!lab.host_dir("server1").join("usr/local/bin/k3sup-rs").exists());
    assert!(!lab.host_dir("server1").join("etc/k3sup").exists());
}

#[test]
fn an_inventory_may_use_common_words_for_its_own_variables() {
    let lab = Lab::new(1, 1);
    lab.add_vars(
        "    cluster: prod\n    node: web\n    bootstrap: true\n    \
         service_environment: {SITE: '{{ cluster }}-{{ node }}'}\n",
    );
    let printed = lab.up(&[]);
    assert!(!printed.contains("warning"), "{printed}");
    let render = "render cloud-init --host agent1 -e cloud_init_binary_url=https://example.com/k";
    let rendered = lab.ok(render.split(' ').chain(["-i", lab.inventory_path()]));
    assert!(rendered.contains("prod-web"), "{rendered}");
    assert_joined(&lab, 1, 2);
}

#[test]
fn servers_can_listen_on_a_custom_port() {
    let lab = Lab::new(1, 1);
    let text = std::fs::read_to_string(&lab.inventory).unwrap();
    let servers = "    servers:\n";
    assert!(text.contains(servers), "{text}");
    let moved = format!("{servers}      vars: {{config: {{https-listen-port: 7443}}}}\n");
    std::fs::write(&lab.inventory, text.replace(servers, &moved)).unwrap();

    let first = lab.up(&[]);
    assert!(first.contains("The cluster is up"), "{first}");
    assert_joined(&lab, 1, 2);
}

#[test]
fn one_server_of_fresh_ones_can_be_brought_up_first() {
    let lab = Lab::new(3, 0);
    lab.up(&["--limit", "server1"]);
    assert_joined(&lab, 1, 1);
    lab.up(&[]);
    assert_joined(&lab, 3, 3);
}
