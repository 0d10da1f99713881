//! Tests every kind of output line and the output of a complete run.

use std::time::Duration;

use k3sup_rs_runner::event::{Event, EventSink, HostRecap, Status, TaskResult};

use super::short::CompactOutput;
use super::sink::{JsonSink, TextSink, Verbosity};
use super::style::Style;
use super::text::Detail;

fn result(status: Status, message: Option<&str>) -> Event {
    Event::Result(Box::new(TaskResult {
        host: "server1".into(),
        task: "Binary".into(),
        status,
        message: message.map(str::to_owned),
        reasons: vec!["content differs".into()],
        ..TaskResult::default()
    }))
}

fn run() -> Vec<Event> {
    let task = |name: &str, handler| Event::Task { name: name.into(), handler };
    let mut failed = result(Status::Failed, Some("port 2380 is taken by etcd (pid 812)"));
    if let Event::Result(failed) = &mut failed {
        failed.item = Some("one".into());
        failed.hint = Some("stop it".into());
        failed.ignored = true;
    }
    let mut changed = result(Status::Changed, None);
    if let Event::Result(changed) = &mut changed {
        changed.diff = Some("--- before\n+++ after\n@@ -1 +1 @@\n-a\n+b\n".into());
    }
    vec![
        Event::Run { id: "r1".into(), playbook: "site.yml (built in)".into(), check: false },
        Event::Connect { host: "server1".into(), stage: "connected".into() },
        Event::Play { name: "Servers".into(), hosts: vec!["server1".into()] },
        task("Nothing came of it", false),
        task("Binary", false),
        result(Status::Ok, None),
        changed,
        result(Status::Skipped, None),
        failed,
        result(Status::Unreachable, Some("no route to host")),
        result(Status::Unknown, Some("known after earlier changes")),
        task("Restart", true),
        Event::Retry { host: "server1".into(), task: "Restart".into(), left: 2 },
        result(Status::Ok, Some("evil \u{1b}[2J text")),
        Event::Warning { message: "2 servers survive no more than 1".into() },
        Event::Safety { rule: "quorum-risk".into(), message: "1 of 3".into(), refuses: true },
        Event::Undone { steps: vec!["server1: Ready".into()] },
        Event::Recap {
            hosts: vec![HostRecap {
                host: "server1".into(),
                ok: 2,
                changed: 1,
                round_trips: 2,
                ..HostRecap::default()
            }],
            elapsed_ms: 12_340,
        },
    ]
}

fn shown(detail: Detail) -> String {
    shown_as(&Verbosity::Whole, detail)
}

fn shown_as(look: &Verbosity, detail: Detail) -> String {
    let mut out = Vec::new();
    let mut sink = TextSink::new(&mut out, look, detail, false);
    for event in run() {
        sink.event(&event);
    }
    drop(sink);
    String::from_utf8(out).unwrap()
}

#[test]
fn a_run_in_plain_lines() {
    insta::assert_snapshot!(shown(Detail::default()));
}

#[test]
fn verbose_adds_reasons_diffs_and_round_trips() {
    insta::assert_snapshot!(shown(Detail { diff: true, verbosity: 1, style: Style::default() }));
}

#[test]
fn a_run_in_few_lines() {
    let look = Verbosity::Short { width: Some(60), quiet: false };
    insta::assert_snapshot!(shown_as(&look, Detail::default()));
    let diffs = Detail { diff: true, ..Detail::default() };
    insta::assert_snapshot!(shown_as(&look, diffs));
}

#[test]
fn a_quiet_run_says_nothing_unless_something_was_changed() {
    let output_for = |changed| {
        let mut out = Vec::new();
        let look = Verbosity::Short { width: None, quiet: true };
        let mut sink = TextSink::new(&mut out, &look, Detail::default(), false);
        sink.event(&Event::Warning { message: "2 servers".into() });
        let host = HostRecap { host: "a".into(), changed, ..HostRecap::default() };
        sink.event(&Event::Recap { hosts: vec![host], elapsed_ms: 0 });
        drop(sink);
        String::from_utf8(out).unwrap()
    };
    assert_eq!(output_for(0), "");
    assert!(output_for(1).starts_with("warning: 2 servers\n"), "{}", output_for(1));
}

/// Batches of a play share its heading, hosts with the same steps share a line, and long waits are
/// shown.
#[test]
fn what_was_done_is_a_line_for_each_batch() {
    let mut short = CompactOutput::new(Detail::default(), None);
    let mut output = Vec::new();
    let mut seconds = 0;
    let mut feed = |event: &Event, after: u64| {
        seconds += after;
        output.extend(short.event(event, Duration::from_secs(seconds)));
    };
    let play = |hosts: &[&str]| Event::Play {
        name: format!("One after another: {}", hosts.join(", ")),
        hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
    };
    let task = |name: &str| Event::Task { name: name.into(), handler: false };
    let done = |host: &str, status| {
        let (host, task) = (host.into(), String::new());
        Event::Result(Box::new(TaskResult { host, task, status, ..TaskResult::default() }))
    };
    for batch in [&["a"][..], &["b", "c"]] {
        feed(&play(batch), 0);
        for (name, status, took) in [
            ("Binary", Status::Changed, 0),
            ("Unit", Status::Ok, 0),
            ("Restart", Status::Changed, 3),
            ("Ready", Status::Ok, 12),
            ("Enabled", Status::Ok, 7),
        ] {
            feed(&task(name), 0);
            for host in batch {
                feed(&done(host, status), 0);
            }
            feed(&Event::Retry { host: "a".into(), task: String::new(), left: 1 }, took);
        }
    }
    feed(&task("Only one"), 0);
    feed(&done("c", Status::Changed), 0);
    feed(&Event::Recap { hosts: Vec::new(), elapsed_ms: 20_000 }, 0);
    assert_eq!(
        output.join("\n"),
        "One after another\n  a: Binary, Restart (3s), Ready (12s)\n  b, c: Binary, Restart (3s), Ready (12s)\n  c: Only one\n\n\
         nothing to change, 20.0 s"
    );
}

#[test]
fn steps_are_counted_on_new_hosts_and_named_on_others() {
    let output_of = |check| {
        let mut compact = CompactOutput::new(Detail::default(), None);
        compact.new_hosts = ["new1", "new2", "new3"].map(String::from).into();
        let hosts = ["old", "new1", "new2", "new3"].map(String::from);
        let play = |name: &str| Event::Play { name: name.into(), hosts: hosts.to_vec() };
        let task = |name: &str| Event::Task { name: name.into(), handler: false };
        let changed = |host: &String| {
            let (host, status) = (host.clone(), Status::Changed);
            Event::Result(Box::new(TaskResult { host, status, ..TaskResult::default() }))
        };
        let run = Event::Run { id: String::new(), playbook: String::new(), check };
        let mut events = vec![(0, run), (0, play("Install")), (0, task("Copy"))];
        events.extend(hosts.iter().map(|host| (1, changed(host))));
        events.extend([(1, task("Link")), (1, changed(&hosts[3])), (3, play("Idle"))]);
        events.extend([(3, task("Look")), (3, play("Start")), (3, task("Wait")), (8, play("End"))]);
        let lines =
            events.iter().flat_map(|(at, event)| compact.event(event, Duration::from_secs(*at)));
        lines.collect::<Vec<_>>().join("\n")
    };
    let expected = "Install
  new1, new2: 1 change (3.0s)
  new3: 2 changes (3.0s)
  old: Copy
Start
  new1, new2, new3: waited (5.0s)";
    assert_eq!(output_of(false), expected);
    assert!(output_of(true).ends_with("  old, new1, new2, new3: Copy\n  new3: Link (2s)"));
}

#[test]
fn a_step_stays_under_the_heading_of_its_play() {
    let mut compact = CompactOutput::new(Detail::default(), None);
    let play = |name: &str| Event::Play { name: name.into(), hosts: vec!["a".into()] };
    let task = |name: &str| Event::Task { name: name.into(), handler: false };
    let events = [(0, play("One")), (0, task("Old")), (0, play("Two")), (20, task("New"))];
    for (second, event) in events {
        assert!(compact.event(&event, Duration::from_secs(second)).is_empty());
    }
    assert_eq!(compact.event(&play("Three"), Duration::from_secs(31)), ["Two\n  a: New (11s)"]);
}

#[test]
fn unreachable_hosts_lead_with_the_cause_and_share_their_hint() {
    let mut compact = CompactOutput::new(Detail::default(), None);
    let mut lost = result(Status::Unreachable, Some("connection refused"));
    if let Event::Result(lost) = &mut lost {
        lost.hint = Some("start sshd".into());
    }
    let line = "UNREACHABLE server1: connection refused";
    assert_eq!(compact.event(&lost, Duration::ZERO), [line, "hint: start sshd"]);
    assert_eq!(compact.event(&lost, Duration::ZERO), [line]);
}

#[test]
fn large_recap_merges_successful_hosts_with_the_same_outcome() {
    let host = |number: u32| HostRecap {
        host: format!("agent{number}"),
        ok: 9,
        changed: u32::from(number == 7),
        unreachable: u32::from(number > 248),
        ..HostRecap::default()
    };
    let recap = Event::Recap { hosts: (1..=250).map(host).collect(), elapsed_ms: 0 };
    assert_eq!(
        CompactOutput::new(Detail::default(), None).event(&recap, Duration::ZERO),
        [
            "",
            "agent1 and 246 more : unchanged",
            "agent7              : changed",
            "agent249            : unreachable",
            "agent250            : unreachable",
            "changed 1 of 250 hosts, failed on 2, 0.0 s",
        ]
    );
}

#[test]
fn colours_only_when_asked() {
    assert!(!shown(Detail::default()).contains('\u{1b}'));
    let coloured = shown(Detail { style: Style { colour: true }, ..Detail::default() });
    assert!(coloured.contains("\u{1b}[32mok: [server1]\u{1b}[0m"));
    assert!(!coloured.contains("\u{1b}[2J"), "output from a host must not control the terminal");
}

#[test]
fn json_is_one_event_per_line() {
    let mut out = Vec::new();
    let mut sink = JsonSink::new(&mut out);
    for event in run() {
        sink.event(&event);
    }
    let text = String::from_utf8(out).unwrap();
    let events: Vec<Event> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(events, run());
}

#[test]
fn result_fields_are_shown_in_ansibles_layout() {
    let fields = serde_json::json!({ "msg": ["a"], "changed": false });
    let mut output = Vec::new();
    let mut sink = TextSink::new(&mut output, &Verbosity::Whole, Detail::default(), false);
    sink.result_fields(&fields, true);
    sink.event(&result(Status::Ok, Some("a")));
    sink.result_fields(&fields, false);
    sink.event(&result(Status::Changed, None));
    sink.event(&result(Status::Ok, None));
    drop(sink);
    let expected = r#"ok: [server1] => {
    "changed": false,
    "msg": [
        "a"
    ]
}
changed: [server1] => {"changed": false, "msg": ["a"]}
ok: [server1]
"#;
    assert_eq!(String::from_utf8(output).unwrap(), expected);
}

#[test]
fn a_list_of_steps_is_split_between_names() {
    let names = ["Stop", "Copy", "Write the configuration", "Start"].map(str::to_owned);
    assert_eq!(
        super::short::join_within(&names, 10),
        ["Stop, Copy", "Write the configuration", "Start"]
    );
}
