use k3sup_rs_protocol::{Output, ReadResult};
use serde_json::{Value as Json, json};

use crate::modules::test_host::TestHost;
use crate::modules::tests::{input, plan_with};

#[test]
fn setup_and_ping_arguments() {
    let host =
        TestHost::default().with_command("/srv/facts", "app\0{\"v\": 1}\0db\0[main]\nport=5\0");
    for module in ["setup", "gather_facts"] {
        let has = |args: Json| {
            let facts = host.plan(module, &args).facts;
            ["env", "kernel", "mounts", "default_ipv4"]
                .map(|name| facts.contains_key(&format!("ansible_{name}")))
        };
        assert_eq!(has(json!({})), [true; 4]);
        assert_eq!(has(json!({"gather_subset": "!all"})), [true, true, false, false]);
        assert_eq!(has(json!({"gather_subset": "all,!hardware"})), [true, true, false, true]);
        assert_eq!(
            has(json!({"gather_subset": ["!all", "!min", "default_ipv4"]})),
            [false, true, false, true]
        );
        assert_eq!(has(json!({"filter": "*nv"})), [true, false, false, false]);
        let facts = host.plan(module, &json!({"fact_path": "/srv/facts"})).facts;
        assert_eq!(facts["ansible_local"], json!({"app": {"v": 1}, "db": {"main": {"port": "5"}}}));
        host.assert_plans(
            module,
            &[
                (json!({"gather_subset": "hardwar"}), "error: Bad subset 'hardwar'"),
                (json!({"gather_subset": "ohai"}), "`ohai` are not available"),
                (json!({"gather_timeout": 5}), "`gather_timeout` has no effect"),
                (json!({"parallel": true}), "`parallel` has no effect"),
            ],
        );
    }
    assert_eq!(host.result("ping", &json!({"data": "hi"}), &[])["ping"], "hi");
    host.assert_plans("ping", &[(json!({"data": "crash"}), "error: boom")]);
}

#[test]
fn getent_arguments_and_results() {
    let host = TestHost::default()
        .with_command("getent -s files passwd root", "root:x:0\n")
        .with_command("getent services", "echo 7/tcp\necho 7/udp\nssh 22/tcp\n");
    let facts = |args: Json| host.result("getent", &args, &[])["ansible_facts"].clone();
    let root = facts(json!({"database": "passwd", "key": "root", "service": "files"}));
    assert_eq!(root, json!({"getent_passwd": {"root": ["x", "0"]}}));
    let services = facts(json!({"database": "services"}));
    assert_eq!(
        services["getent_services"],
        json!({"echo": [["7/tcp"], ["7/udp"]], "ssh": ["22/tcp"]})
    );
    assert_eq!(
        facts(json!({"database": "services", "split": "/"}))["getent_services"]["ssh 22"],
        json!(["tcp"])
    );
    let missing = |fail_key: bool| {
        let args = input(json!({"database": "passwd", "key": "bob", "fail_key": fail_key}));
        plan_with("getent", &args, |_| {
            ReadResult::Output(Output { status: 2, ..Output::default() })
        })
    };
    assert!(missing(true).unwrap_err().contains("no entry `bob`"));
    assert_eq!(missing(false).unwrap().facts["getent_passwd"], json!({"bob": null}));
}

#[test]
fn package_facts_and_service_facts() {
    let host = TestHost::default()
        .with_command("dpkg-query", "@apt\ninstalled\tcurl\t7\tamd64\tweb\n@rpm\n@pacman\nvim 9\n")
        .with_command("list-units", "unit ssh.service loaded active running SSH\n");
    let names = |args: Json| -> Vec<String> {
        let result = host.result("package_facts", &args, &[]);
        result["ansible_facts"]["packages"].as_object().unwrap().keys().cloned().collect()
    };
    assert_eq!(names(json!({})), ["curl"]);
    assert_eq!(names(json!({"manager": "dnf,pacman,apt"})), ["vim"]);
    assert_eq!(names(json!({"strategy": "all"})), ["curl", "vim"]);
    host.assert_plans(
        "package_facts",
        &[(json!({"manager": "portage"}), "error: Could not detect")],
    );
    let result = host.result("service_facts", &json!({}), &[]);
    assert_eq!(result["ansible_facts"]["services"]["ssh.service"]["state"], "running");
}
