use serde_json::json;

use crate::modules::test_host::{TestHost, assert_fields};

#[test]
fn wait_for_arguments_and_results() {
    let host = TestHost::default()
        .with_file("/log", "up in 3\n")
        .with_command("ahosts balancer", "2001:db8::5 STREAM balancer\n")
        .with_command("grep", "0: 0100007F:0050 0500000A:C000 01 0\n");
    host.assert_plans("wait_for", &[
        (json!({"host": "db", "port": 5, "connect_timeout": 2}), "host: \"db\", port: 5, timeout_ms: 2000"),
        (json!({"port": 5, "delay": 2, "timeout": 9, "sleep": 3}), "delay_ms: 2000, timeout_ms: 7000, interval_ms: 3000"),
        (json!({"port": 5, "sleep": 0}), "interval_ms: 50, message: Some(\"Timeout when waiting for 127.0.0.1:5\")"),
        (json!({"path": "/log", "state": "absent", "msg": "still there"}), "still there"),
        (json!({"port": 80, "state": "drained", "exclude_hosts": ["10.0.0.5"]}), ""),
        (json!({"port": 80, "state": "drained", "exclude_hosts": "balancer"}), "except: [\"2001:db8::5\"]"),
        (json!({"port": 80, "state": "drained"}), ": (0100007F|0000000000000000FFFF00000100007F):0050 "),
        (json!({"port": 80, "state": "drained", "host": "0.0.0.0", "active_connection_states": "ESTABLISHED,FIN_WAIT2"}), "([0-9A-F]+):0050 [0-9A-F:]+ (01|05) "),
        (json!({"port": 80, "exclude_hosts": "a"}), "error: `exclude_hosts` requires"),
    ]);
    let result =
        host.result("wait_for", &json!({"path": "/log", "search_regex": "in (?P<s>.)"}), &[]);
    assert_fields(
        &result,
        &json!({"elapsed": 0, "match_groups": ["3"], "match_groupdict": {"s": "3"}}),
    );
}

#[test]
fn wait_for_connection_arguments_and_results() {
    let host = TestHost::default();
    host.assert_plans(
        "wait_for_connection",
        &[
            (
                json!({"delay": 2, "timeout": 9, "sleep": 3}),
                "delay_ms: 2000, timeout_ms: 9000, interval_ms: 3000",
            ),
            (json!({"connect_timeout": 45}), "timeout_ms: 45000"),
        ],
    );
    assert_eq!(host.result("wait_for_connection", &json!({}), &[])["elapsed"], 0);
}
