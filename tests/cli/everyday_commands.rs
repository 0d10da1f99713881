//! Everyday commands on one running cluster: ad hoc commands, alternative inventory sources,
//! reboots, `status --watch` and the HTML report.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};

use serde_json::Value as Json;

use crate::support::{Lab, prerequisites, shown, unchanged_hosts};

#[test]
#[ignore = "needs Chromium: run `cargo xtask test`"]
fn everyday_commands_work_on_a_running_cluster() {
    let lab = Lab::new(3, 1);
    lab.up(&[]);
    lab.wait_until_healthy(3, 4);
    runs_commands(&lab);
    reads_alternative_inventory_sources(&lab);
    reboots_only_hosts_that_require_it(&lab);
    watches_the_status(&lab);
    renders_the_html_report(&lab);
}

fn runs_commands(lab: &Lab) {
    let exec = |args: &[&str]| lab.run([&["exec", "-i", lab.inventory_path()], args].concat());
    let text = |output: &std::process::Output| String::from_utf8_lossy(&output.stdout).into_owned();
    let same = exec(&["--", "echo 'one  two' | tr a-z A-Z"]);
    assert_eq!(text(&same), "server1, server2, server3, agent1:\nONE  TWO\n", "{}", shown(&same));
    let alone = exec(&["server2", "--", "echo", "{{ x }}", "*"]);
    assert_eq!(text(&alone), "{{ x }} *\n", "{}", shown(&alone));
    let failed = exec(&["servers:!server3", "--", "echo no >&2; exit 3"]);
    assert_eq!(failed.status.code(), Some(2), "{}", shown(&failed));
    assert_eq!(text(&failed), "server1, server2 (exit code 3):\nno\n");
    let file = lab.dir.path().join("made").display().to_string();
    let skipped = exec(&["agents", "--check", "--", "touch", &file]);
    assert!(text(&skipped).starts_with("agent1 (skipped)"), "{}", shown(&skipped));
    let pending =
        exec(&["agents", "--check", "-m", "copy", "-a", &format!("dest={file} content=a")]);
    assert_eq!(pending.status.code(), Some(7), "{}", shown(&pending));
    let made = exec(&["agents", "-m", "file", "-a", &format!("path={file} state=touch mode=0640")]);
    assert!(text(&made).starts_with("agent1 (changed):"), "{}", shown(&made));
    assert!(lab.dir.path().join("made").exists());
    let json = exec(&["servers", "-o", "json", "--", "true"]);
    let answers: Json = serde_json::from_slice(&json.stdout).unwrap();
    assert_eq!(answers.as_array().unwrap().len(), 3, "{answers}");
    assert_eq!((&answers[0]["host"], &answers[0]["rc"]), (&"server1".into(), &0.into()));
    let run_list = lab.ok(["runs", "ls", "--limit", "1"]);
    assert!(run_list.contains(" exec "), "{run_list}");
}

/// Runs a command with `text` on its standard input.
fn run_with_stdin(lab: &Lab, args: &[&str], text: &str) -> std::process::Output {
    let mut command = lab.command(args);
    let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    child.wait_with_output().unwrap()
}

fn reads_alternative_inventory_sources(lab: &Lab) {
    let file = std::fs::read_to_string(&lab.inventory).unwrap();
    let nodes = run_with_stdin(lab, &["nodes", "-i", "-"], &file);
    assert_eq!(shown(&nodes).matches("control-plane").count(), 3, "{}", shown(&nodes));

    let servers: Vec<String> = (1..=3).map(|number| lab.server_address(number)).collect();
    let output = |value: Json| serde_json::json!({ "sensitive": false, "value": value });
    let outputs = serde_json::json!({
        "server_ips": output(servers.into()),
        "cluster_name": output(lab.name.as_str().into()),
        "ansible_connection": output("lab".into()),
    });
    let nodes = run_with_stdin(lab, &["nodes", "-i", "-"], &outputs.to_string());
    assert_eq!(shown(&nodes).matches("control-plane").count(), 3, "{}", shown(&nodes));
    let saved = lab.dir.path().join("outputs.json");
    std::fs::write(&saved, outputs.to_string()).unwrap();
    let status = lab.ok(["status", "-i", saved.to_str().unwrap()]);
    assert!(status.contains("3 of 3 voters"), "{status}");

    let typed = lab.ok(["inventory", "list", "-i", "ops@web1,web2:2222"]);
    assert!(typed.contains("ssh ops@web1") && typed.contains("ssh web2:2222"), "{typed}");

    // Without `-i`, the inventory in the current directory is used and reported.
    let elsewhere = lab.dir.path().join("elsewhere");
    std::fs::create_dir(&elsewhere).unwrap();
    std::fs::copy(&lab.inventory, elsewhere.join("hosts.yml")).unwrap();
    let nodes = lab.command(["nodes"]).current_dir(&elsewhere).output().unwrap();
    assert!(
        nodes.status.success() && shown(&nodes).contains("using inventory hosts.yml"),
        "{}",
        shown(&nodes)
    );
    std::fs::write(elsewhere.join("hosts.ini"), "x\n").unwrap();
    let unclear = lab.command(["nodes"]).current_dir(&elsewhere).output().unwrap();
    assert_eq!(unclear.status.code(), Some(5), "{}", shown(&unclear));
    assert!(shown(&unclear).contains("hosts.ini, hosts.yml"), "{}", shown(&unclear));
}

/// Checks `reboot`. A lab host shares this machine, so its node is restarted instead of rebooted.
fn reboots_only_hosts_that_require_it(lab: &Lab) {
    let pid = |host: &str| {
        let file = lab.host_dir(host).join("run/k3sup.pid");
        std::fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
    };
    let need = lab.host_dir("server2").join("run/reboot-required");
    let nothing = lab.operate_ok(&["os", "upgrade"]);
    assert_eq!(unchanged_hosts(&nothing), 4, "{nothing}");
    std::fs::write(&need, "").unwrap();
    let check = lab.operate(&["reboot", "--check"]);
    assert_eq!(check.status.code(), Some(7), "{}", shown(&check));
    let before = [pid("server1"), pid("server2"), pid("server3")];
    let printed = lab.operate_ok(&["reboot"]);
    assert_eq!(unchanged_hosts(&printed), 3, "{printed}");
    assert!(printed.contains("  server2: "), "{printed}");
    let after = [pid("server1"), pid("server2"), pid("server3")];
    assert!(before[0] == after[0] && before[1] != after[1] && before[2] == after[2], "{printed}");
    assert!(!need.exists());
    lab.wait_until_healthy(3, 4);
}

fn watches_the_status(lab: &Lab) {
    let mut command =
        lab.command(["status", "-i", lab.inventory_path(), "--watch=1", "-o", "json"]);
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let samples: Vec<Json> =
        lines.take(2).map(|line| serde_json::from_str(&line.unwrap()).unwrap()).collect();
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(samples[1]["at_unix_s"].as_u64() > samples[0]["at_unix_s"].as_u64());
    assert_eq!(samples[1]["cluster"]["members"].as_array().unwrap().len(), 3);
    let loads = samples[1]["hosts"].as_array().unwrap();
    assert!(loads.len() == 4 && loads.iter().all(|host| host["load_milli"].is_u64()), "{loads:?}");
}

fn renders_the_html_report(lab: &Lab) {
    let page = lab.dir.path().join("page.html");
    lab.ok(["report", "-i", lab.inventory_path(), "--file", page.to_str().unwrap()]);
    let html = std::fs::read_to_string(&page).unwrap();
    for part in [
        "survives the loss of 1 server",
        "server3",
        "client-admin",
        "<circle class=\"ok\"",
        "</html>",
    ] {
        assert!(html.contains(part), "{part}: {html}");
    }
    let shown = in_a_browser(lab, &format!("file://{}", page.display()));
    assert!(shown.contains("</svg>") && shown.contains("survives the loss"), "{shown}");
}

/// Returns the DOM that Chromium builds from a page.
fn in_a_browser(lab: &Lab, url: &str) -> String {
    let mut browser = Command::new(prerequisites::program("chromium"));
    browser.args(["--headless", "--disable-gpu", "--disable-background-networking", "--dump-dom"]);
    if rustix::process::geteuid().is_root() {
        browser.arg("--no-sandbox");
    }
    let home = lab.dir.path().join("browser");
    let output = browser.arg(url).env("HOME", home).output().unwrap();
    assert!(output.status.success(), "{}", shown(&output));
    String::from_utf8_lossy_owned(output.stdout)
}
