//! Compares runs that send tasks together with runs that send one task at a time.

use std::sync::atomic::Ordering;

use k3sup_rs_protocol::layout::Role;
use k3sup_rs_protocol::{Change, ChangeResult, Facts, Read, ReadResult};
use k3sup_rs_runner::Connector;
use k3sup_rs_runner::Job;
use k3sup_rs_runner::files::library::Library;
use k3sup_rs_runner::hosts::fleet::FleetHost;

use super::*;

/// What happens when `agent1` is about to write `/srv/b`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    None,
    Fails,
    Disconnects,
    Interrupts,
}

#[derive(Clone)]
struct FaultyHosts {
    world: Arc<Mutex<FakeWorld>>,
    fault: Fault,
    interrupted: Arc<AtomicBool>,
    /// The files that each request to `agent1` was to write.
    requests: Arc<Mutex<Vec<String>>>,
}

struct FaultySession(Box<dyn Session>, FaultyHosts);

impl Connector for FaultyHosts {
    fn connect<'a>(
        &'a self,
        host: &'a FleetHost,
        user: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Box<dyn Session>, RemoteError>> {
        Box::pin(async move {
            let mut session = FakeConnector(Arc::clone(&self.world)).connect(host, user).await?;
            if host.name == "agent1" {
                session = Box::new(FaultySession(session, self.clone()));
            }
            Ok(session)
        })
    }
}

fn written_name(change: &Change) -> Option<&str> {
    let Change::PutFile { path, .. } = change else { return None };
    path.strip_prefix("/srv/")
}

impl Session for FaultySession {
    fn read(&mut self, reads: Vec<Read>) -> Reply<'_, ReadResult> {
        self.0.read(reads)
    }

    fn change(&mut self, changes: Vec<Change>) -> Reply<'_, ChangeResult> {
        let Self(session, hosts) = self;
        let names: String = changes.iter().filter_map(written_name).collect();
        hosts.requests.lock().extend(Some(names).filter(|it| !it.is_empty()));
        Box::pin(async move {
            let mut results = Vec::new();
            for change in changes {
                match if written_name(&change) == Some("b") { hosts.fault } else { Fault::None } {
                    Fault::None => {}
                    Fault::Fails => {
                        results.push(Err(HostError::other("no space left")));
                        break;
                    }
                    Fault::Disconnects => hosts.world.lock().cut_after = Some(1),
                    Fault::Interrupts => hosts.interrupted.store(true, Ordering::Relaxed),
                }
                results.extend(session.change(vec![change]).await?);
            }
            Ok(results)
        })
    }

    fn round_trips(&self) -> u64 {
        self.0.round_trips()
    }
}

fn two_machines() -> TestCluster {
    let mut cluster = TestCluster::new(0, 2);
    cluster.is_user_defined = true;
    for (name, host) in &mut cluster.world.lock().hosts {
        host.system = Some(Facts { machine_id: name.clone(), ..Facts::default() });
    }
    cluster
}

/// Runs a play in which `$a` writes `/srv/a`, and so on. Returns the requests, and everything that
/// the user can observe.
fn run_play(mut cluster: TestCluster, keywords: &str, tasks: &str, fault: Fault) -> [String; 2] {
    let mut text = format!(
        "- {{hosts: all, gather_facts: false, {keywords} tasks: [{tasks}], \
         handlers: [{{name: h, command: h}}, {{name: i, command: i}}]}}"
    );
    for name in ["a", "b", "c", "d"] {
        let task = format!("name: {name}, copy: {{content: x, dest: /srv/{name}}}");
        text = text.replace(&format!("${name}"), &task);
    }
    let (world, interrupted, requests) = (cluster.world.clone(), Arc::default(), Arc::default());
    let hosts = FaultyHosts { world, fault, interrupted, requests };
    let library = Library::built_in(&BUILT_INS).with_playbook("play.yml", text);
    let job = Job {
        playbook: "play.yml",
        library: if cluster.is_user_defined { library.user_defined() } else { library },
        fleet: cluster.fleet.clone(),
        options: cluster.options.clone(),
        connector: &hosts,
        id: "run".to_owned(),
        stamp: String::new(),
        journal: None,
        interrupted: Arc::clone(&hosts.interrupted),
    };
    let result = block_on(execute(job, &mut cluster.events));
    let result = result.map(|summary| summary.failed).map_err(|failure| failure.code);
    let lines =
        cluster.result_lines(&[Status::Ok, Status::Changed, Status::Failed, Status::Skipped]);
    let (world, requests) = (hosts.world.lock(), hosts.requests.lock());
    [requests.join(" "), format!("{result:?}\n{lines:?}\n{:?}\n{}", world.ran, world.end_state())]
}

/// Asserts the `requests` of a play, and that no fault tells it from one that runs task by task.
fn assert_equivalent(keywords: &str, tasks: &str, requests: &str) {
    for fault in [Fault::None, Fault::Fails, Fault::Disconnects] {
        let [sent, observed] = run_play(two_machines(), keywords, tasks, fault);
        let throttled = format!("{keywords} throttle: 9,");
        let [_, expected] = run_play(two_machines(), &throttled, tasks, fault);
        assert_eq!(observed, expected, "{keywords} {tasks} {fault:?}");
        if fault == Fault::None {
            assert_eq!(sent, requests, "{keywords} {tasks}: {observed}");
        }
    }
}

#[test]
fn the_keywords_of_a_play_keep_their_effect() {
    for (keywords, requests) in [
        ("", "abcd"),
        ("become: true,", "abcd"),
        ("force_handlers: true,", "abcd"),
        ("serial: 1, any_errors_fatal: true,", "abcd"),
        ("any_errors_fatal: true,", "a b c d"),
        ("max_fail_percentage: 10,", "a b c d"),
        ("ignore_errors: true,", "a b c d"),
    ] {
        assert_equivalent(keywords, "{$a, notify: h}, {$b}, {$c, notify: i}, {$d}", requests);
    }
}

#[test]
fn a_task_that_depends_on_an_earlier_one_waits_for_its_turn() {
    for (third, requests) in [
        ("$c, when: false", "abd"),
        ("$c, register: r", "abc d"),
        ("$c, tags: never", "ab d"),
        ("$c, when: 'ansible_play_hosts | length == 2'", "ab cd"),
        ("$c, when: \"lookup('items', [1], errors='ignore') == 1\"", "ab cd"),
        ("$c, when: inventory_hostname == 'agent1'", "ab c d"),
        ("copy: {content: '{{ ansible_play_batch | join }}', dest: /srv/c}", "ab cd"),
        ("copy: {content: '{{ ansible_play_hosts | join }}', dest: /srv/c}", "ab cd"),
        ("$c, when: undefined", "ab"),
        ("$c, failed_when: true", "ab c"),
        ("$c, notify: '{{ inventory_hostname }}'", "ab c"),
        ("$c, loop: [1], loop_control: {label: '{{ undefined }}'}", "ab c"),
        ("$c, become: true", "ab c d"),
        ("$c, remote_user: other", "ab c d"),
        ("$c, run_once: true", "ab c d"),
        ("$c, throttle: 9", "ab c d"),
        ("$c, delegate_to: agent2", "ab d"),
        ("$c, check_mode: true", "ab d"),
        ("lineinfile: {path: /srv/a, line: more}", "ab ad"),
        ("copy: {content: x, dest: /srv/c, validate: 'true %s'}", "ab c d"),
        ("copy: {content: x, dest: '/srv/{{ inventory_hostname[-1] }}'}", "ab 1 d"),
        ("meta: end_host", "ab"),
    ] {
        assert_equivalent("", &format!("{{$a}}, {{$b}}, {{{third}}}, {{$d}}"), requests);
    }
}

#[test]
fn a_failure_continues_loops_and_blocks_as_usual() {
    let rescued = "{block: [{$a}, {$b}, {$c, notify: h}], rescue: [{$d, notify: h}, {fail: }]}";
    assert_equivalent("serial: 1,", rescued, "abc");
    assert_equivalent("", rescued, "a b c");
    assert_equivalent("", "{block: [{$a}, {$b}, {$c}], always: [{$d}]}", "abcd");
    let looped = "{copy: {content: x, dest: '/srv/{{ item }}'}, loop: [b, c], notify: h}";
    assert_equivalent("", &format!("{{$a}}, {looped}, {{$d}}"), "abcd");
    assert_equivalent("", &format!("{looped}, {{$d}}"), "bcd");
}

#[test]
fn an_interrupted_run_reports_all_that_it_has_sent() {
    let tasks = "{$a}, {$b}, {$c, register: r}, {$d}";
    let [sent, observed] = run_play(two_machines(), "", tasks, Fault::Interrupts);
    assert_eq!(sent, "abc");
    assert!(observed.starts_with("Err(Interrupted)"), "{observed}");
    assert_eq!(observed.matches(": Changed").count(), observed.matches("/srv/").count());
}

#[test]
fn built_in_playbooks_clusters_aliases_and_queued_hosts_run_task_by_task() {
    let variations: [fn(&mut TestCluster); 4] = [
        |cluster| cluster.is_user_defined = false,
        |cluster| cluster.fleet.hosts[1].role = Some(Role::Server),
        |cluster| cluster.options.forks = 1,
        |cluster| {
            let mut world = cluster.world.lock();
            world.host("agent2").system = world.host("agent1").system.clone();
        },
    ];
    for vary in variations {
        let mut cluster = two_machines();
        vary(&mut cluster);
        let [sent, observed] = run_play(cluster, "", "{$a}, {$b}", Fault::None);
        assert_eq!(sent, "a b", "{observed}");
    }
}
