use k3sup_rs_protocol::ServiceFacts;
use serde_json::json;

use crate::modules::test_host::TestHost;

fn host(manager: &str) -> TestHost {
    let service = ServiceFacts { exists: true, active: true, ..ServiceFacts::default() };
    let mut host = TestHost { service, ..TestHost::default() };
    host.facts.service_manager = manager.to_owned();
    host.with_command(" show ", "ActiveState=active\nSubState=running\n")
}

#[test]
fn systemd_arguments_and_results() {
    let host = host("systemd");
    for module in ["systemd", "systemd_service", "service"] {
        host.assert_plans(
            module,
            &[
                (json!({"name": "a", "state": "started", "enabled": false, "masked": false}), ""),
                (
                    json!({"unit": "a", "state": "restarted", "timeout": 3}),
                    "action: Restart, timeout_ms: 3000",
                ),
                (json!({"service": "a", "masked": true}), "systemctl mask -- a"),
                (
                    json!({"name": "a", "state": "restarted", "no_block": true}),
                    "systemctl --no-block restart -- a",
                ),
                (json!({"name": "a", "state": "started", "no_block": true}), ""),
                (
                    json!({"name": "a", "enabled": true, "force": true}),
                    "systemctl --force enable -- a",
                ),
                (
                    json!({"name": "a", "masked": true, "scope": "user"}),
                    "--user \"$@\" systemctl mask -- a",
                ),
                (
                    json!({"name": "a", "enabled": true, "scope": "global"}),
                    "systemctl --global enable -- a",
                ),
                (json!({"name": "a", "scope": "usr"}), "error: argument `scope`"),
                (
                    json!({"daemon-reload": true, "daemon-reexec": true}),
                    "ReloadUnits; systemctl daemon-reexec",
                ),
            ],
        );
        let reload = host.plan(module, &json!({"daemon_reload": true, "daemon_reexec": true}));
        assert_eq!(reload.changed, Some(false));
    }
    let args = json!({"name": "a"});
    assert_eq!(host.plan_registered("systemd", &args).result["status"]["SubState"], "running");
    assert!(host.plan("systemd", &args).result["status"]["SubState"].is_null());
}

#[test]
fn service_arguments_for_init_scripts() {
    for key in ["sleep", "pattern", "runlevel", "arguments"] {
        let args = json!({"name": "a", key: "1"});
        host("systemd")
            .assert_plans("service", &[(args.clone(), &format!("`{key}` has no effect"))]);
        host("openrc")
            .assert_plans("service", &[(args, &format!("error: `{key}` is not supported"))]);
    }
    host("systemd").assert_plans(
        "service",
        &[
            (json!({"name": "a", "use": "ansible.builtin.systemd_service"}), ""),
            (json!({"name": "a", "use": "sysvinit"}), "error: `use: sysvinit`"),
        ],
    );
}
