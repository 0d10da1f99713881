use std::assert_matches;

use k3sup_rs_protocol::Change;
use serde_json::json;

use crate::modules::test_host::{TestHost, assert_fields};
use crate::modules::tests::input;
use crate::modules::{HostState, ModuleInput, find, plan};

#[test]
fn command_and_shell_arguments() {
    let host = TestHost::default().with_file("/srv/done", "");
    for module in ["command", "shell"] {
        host.assert_plans(
            module,
            &[
                (json!({"cmd": "make", "creates": "done", "chdir": "/srv"}), ""),
                (json!({"cmd": "make", "creates": "/srv/other"}), "make"),
                (json!({"cmd": "make", "removes": "/srv/other"}), ""),
                (json!({"cmd": "make", "removes": "", "creates": "", "chdir": ""}), "make"),
                (
                    json!({"cmd": "cat", "stdin": "a", "warn": false}),
                    "cat <a\n; warnings: [\"the argument `warn`",
                ),
                (
                    json!({"cmd": "cat", "stdin": "a", "stdin_add_newline": "no", "warn": false}),
                    "cat <a; ",
                ),
                (json!({"cmd": " "}), "error: no command given"),
            ],
        );
        let plan = host.plan(module, &json!({"cmd": "make", "chdir": "/srv", "timeout": 2}));
        let [Change::Run(run)] = &plan.changes[..] else { panic!("{plan:?}") };
        assert_eq!((run.cwd.as_deref(), run.timeout_ms), (Some("/srv"), 2000));
        let kept =
            host.result(module, &json!({"cmd": "make", "strip_empty_ends": "off"}), &["a\n"]);
        assert_eq!(kept["stdout"], "a\n");
    }
    host.assert_plans(
        "command",
        &[
            (
                json!({"argv": ["echo", "a b"], "executable": "/bin/bash"}),
                "echo a b; warnings: [\"the argument `executable`",
            ),
            (json!({"argv": ["echo"], "cmd": "echo"}), "error: only command or argv"),
        ],
    );
    let plan = host.plan("command", &json!({"cmd": "echo $A", "expand_argument_vars": false}));
    assert_matches!(&plan.changes[..], [Change::Run(run)] if !run.expand);
    for module in ["shell", "raw"] {
        host.assert_plans(
            module,
            &[(json!({"cmd": "a | b", "executable": "/bin/bash"}), "/bin/bash -c a | b")],
        );
    }
}

#[test]
fn command_and_shell_results() {
    let host = TestHost::default().with_file("/done", "");
    let result = host.result("shell", &json!({"cmd": "make"}), &["a\nb\n"]);
    assert_fields(
        &result,
        &json!({
            "cmd": "make", "rc": 0, "msg": "", "stdout": "a\nb", "stdout_lines": ["a", "b"], "stderr": "", "stderr_lines": [],
        }),
    );
    assert!(["start", "end", "delta"].iter().all(|key| result[key].is_string()), "{result}");
    assert_fields(
        &host.result("command", &json!({"cmd": "make all", "creates": "/done"}), &[]),
        &json!({
            "cmd": ["make", "all"], "rc": 0, "start": null, "end": null, "delta": null,
            "msg": "Did not run command since '/done' exists",
        }),
    );
}

#[test]
fn script_arguments() {
    TestHost::default().with_file("/srv/done", "").assert_plans(
        "script",
        &[
            (json!({"cmd": "a.py -v", "executable": "python3"}), "exec python3 \"$0\" -v"),
            (
                json!({"cmd": "a.sh", "creates": "done", "chdir": "/srv"}),
                "skipped: done exists, matching creates option",
            ),
            (
                json!({"cmd": "a.sh", "removes": "/gone"}),
                "skipped: /gone does not exist, matching removes option",
            ),
        ],
    );
}

#[test]
fn the_environment_reaches_the_commands_of_every_module() {
    let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    let environment = vec![pair("https_proxy", "proxy:3128"), pair("LC_ALL", "de_DE")];
    let input = ModuleInput { environment, ..input(json!({"id": "AB", "keyserver": "keys"})) };
    let plan = plan(find("apt_key").unwrap(), &input, &HostState::default()).unwrap();
    let [Change::Run(run)] = &plan.changes[..] else { panic!("{plan:?}") };
    assert_eq!(run.env, [pair("LC_ALL", "C.UTF-8"), pair("https_proxy", "proxy:3128")]);
}
