//! The lock, the history and the verification of a command.

use std::time::Duration;

use super::super::identity::HostIdentity;
use super::super::records::decode;
use super::super::spec::{Effect, Resume};
use super::*;
use crate::fake::FakeFile;
use k3sup_rs_runner::hosts::lock_renewal::while_renewing;

const HOSTS: [&str; 4] = ["s1", "s2", "s3", "a1"];

fn locked_servers(project: &Project) -> usize {
    project.world().hosts.values().filter(|host| host.lock.is_some()).count()
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn an_existing_cluster_gets_its_records_without_a_restart_and_then_no_further_request() {
    for distribution in DISTRIBUTIONS {
        let mut project = Project::running(distribution, &HOSTS, "snapshot: {retention: 60}");
        project.delete_records();
        project.options.check = true;
        assert!(!project.up().unwrap().changed && project.record("s1", "identity").is_none());
        project.options.check = false;
        assert!(!project.up().unwrap().changed);
        assert!(HOSTS.iter().all(|host| project.record(host, "identity").is_some()));
        assert!(project.record("a1", "history").is_none());

        let (envelope, phases) =
            (project.envelope(OperationSpec::UP).unwrap(), OperationSpec::UP.phases());
        let bare = block_on(execute(
            project.job(&envelope, "site.yml"),
            None,
            &phases,
            None,
            &mut Vec::new(),
        ))
        .unwrap();
        let mut elsewhere = project.fork();
        elsewhere.edit(SITE, "snapshot", "# A comment moves the line.\nsnapshot");
        let summary = elsewhere.up().unwrap();
        assert!(summary.round_trips_max <= bare.round_trips_max, "{summary:?}, {bare:?}");
        assert_eq!(elsewhere.record("s1", "history"), project.record("s1", "history"));
        assert!(elsewhere.screen.plan.is_empty(), "{:?}", elsewhere.screen.plan);
    }
}

#[test]
fn the_lock_outlasts_each_playbook_and_a_check_neither_takes_nor_needs_it() {
    let mut project = Project::running(Distribution::K3s, &HOSTS, "");
    let result =
        project.supervise(OperationSpec::RESTART, async |project, envelope, supervisor| {
            supervisor.begin().await?;
            let (job, step) =
                (project.job(envelope, "restart.yml"), Some(Participation::Step(envelope)));
            assert!(execute(job, step, Phase::MAINTENANCE, None, &mut Vec::new()).await?.changed);
            assert_eq!(locked_servers(project), 3);

            let mut check = project.job(envelope, "certificate-rotate.yml");
            check.options.check = true;
            crate::execute(check, &mut Vec::new()).await?;
            let rival = crate::execute(project.job(envelope, "restart.yml"), &mut Vec::new()).await;
            assert_eq!(rival.unwrap_err().code, ExitCode::Locked);
            Ok(())
        });
    result.unwrap();
    assert_eq!(locked_servers(&project), 0);
}

#[test]
fn a_run_renews_its_lock_while_it_is_busy_and_not_after_the_release() {
    let project = Project::running(Distribution::K3s, &HOSTS, "");
    let (envelope, mut events) = (project.envelope(OperationSpec::UP).unwrap(), Vec::new());
    let mut run = crate::policy::new_run(project.job(&envelope, "site.yml"), &mut events).unwrap();
    let locks = run.lock.held.clone();
    let renew = async || locks.renew(&project.connector).await;
    let interval = Duration::from_millis(1);
    block_on(async {
        observation::observe(&mut run, observation::Depth::Nodes).await;
        run.lock.acquire(&run.context, &mut run.hosts).await.unwrap();
        project.world().hosts.values_mut().for_each(|host| host.lock = None);
        while_renewing(interval, tokio::time::sleep(interval * 200), &renew).await;
        assert_eq!(locked_servers(&project), 3);
        run.lock.release(&run.context, &mut run.hosts).await;
        renew().await;
        assert_eq!(locked_servers(&project), 0);
    });
}

#[test]
fn every_command_names_an_unfinished_one_until_that_is_repeated() {
    let cluster = Project::running(Distribution::Embedded, &["s1"], "");
    let is_resumed =
        |spec: &&&OperationSpec| !matches!(spec.resume, Resume::Fence | Resume::Unneeded);
    for killed in OperationSpec::ALL.iter().filter(is_resumed) {
        let mut at_kill = None;
        let result = cluster.fork().supervise(killed, async |project, _, supervisor| {
            supervisor.begin().await.map(|()| at_kill = Some(project.fork()))
        });
        let mut project = result.ok().and(at_kill).unwrap();
        project.options.break_lock = true;
        let advice = format!("to finish it, run `k3sup-rs {}", killed.command);
        for spec in OperationSpec::ALL.iter().filter(|spec| spec.command != killed.command) {
            let failure = project.supervise(spec, async |_, _, _| {
                Err(Failure::new(ExitCode::Refused, "").hint("other"))
            });
            let hints = failure.unwrap_err().hints;
            assert!(project.has_warning(&advice) && hints.last().unwrap().contains(&advice));
            assert!(!hints[0].contains(&advice), "{}", spec.command);
        }
        project.supervise(killed, async |_, _, supervisor| supervisor.begin().await).unwrap();
        project.admit(OperationSpec::DEFRAG).unwrap();
        assert!(!project.has_warning("unfinished"), "{}", killed.command);
    }
}

#[test]
fn every_command_saves_and_verifies_as_its_policy_says() {
    let cluster = Project::running(Distribution::Embedded, &HOSTS[..3], "");
    for spec in OperationSpec::ALL {
        let mut project = cluster.fork();
        let result = project.supervise(spec, async |project, envelope, supervisor| {
            supervisor.begin().await?;
            envelope.adopt_lock("s2", "/lab/s2");
            project.world().host("s2").running = false;
            Ok(())
        });
        let outcome = (result.is_err(), project.snapshots.get() == 1, locked_servers(&project));
        let saves = [
            "stop",
            "remove",
            "replace",
            "certificate rotate-ca",
            "secrets-encrypt rotate-keys",
            "restore --namespace",
        ];
        let expected =
            (spec.effects.contains(&Effect::StopsNodes), saves.contains(&spec.command), 0);
        assert_eq!(outcome, expected, "{}", spec.command);
    }
}

#[test]
fn each_attempt_saves_a_snapshot_until_that_would_delete_the_first() {
    let mut project = Project::running(Distribution::Embedded, &["s1"], "");
    let mut attempt = |exit: Result<(), Failure>| {
        drop(project.supervise(OperationSpec::ROTATE_KEYS, async |_, envelope, supervisor| {
            supervisor.begin().await?;
            envelope.adopt_lock("s1", "/lab/s1");
            exit
        }));
        project.snapshots.get()
    };
    let failure = || Err(Failure::new(ExitCode::HostFailed, ""));
    let exits = [failure(), failure(), failure(), failure(), Ok(()), Ok(())];
    assert_eq!(exits.map(&mut attempt), [1, 2, 3, 3, 3, 4]);
}

#[test]
fn a_plan_that_predates_another_operators_change_is_not_carried_out() {
    let mut project = Project::running(Distribution::Embedded, &["s1"], "");
    let mut other = project.fork();
    other.write(SITE, "snapshot: {retention: 9}");
    other.up().unwrap();
    let result = project.supervise(OperationSpec::RESTART, async |project, _, supervisor| {
        *project.world() = other.world().clone();
        supervisor.begin().await
    });
    assert!(result.unwrap_err().message.contains("has run `up` since"));
    assert_eq!(locked_servers(&project), 0);
}

#[test]
fn a_damaged_record_is_reported_and_replaced_by_another_servers_copy() {
    let mut project = Project::running(Distribution::Embedded, &HOSTS[..3], "");
    let records = |project: &Project| {
        ["identity", "history", "digest-key"].map(|it| project.record("s1", it))
    };
    let before = records(&project);
    for (_, file) in
        project.world().host("s1").files.iter_mut().filter(|it| it.0.contains("/etc/k3sup/k3sup-"))
    {
        file.content = Some("{".into());
    }
    project.up().unwrap();
    assert!(project.has_warning("k3sup-history.json is damaged"));
    assert_eq!(records(&project), before);
}

#[test]
fn the_records_of_format_1_are_read_and_their_digests_still_match() {
    let files = [
        ("identity", include_str!("fixtures/k3sup-identity.json")),
        ("history", include_str!("fixtures/k3sup-history.json")),
        ("digest-key", include_str!("fixtures/k3sup-digest-key.json")),
    ];
    let site = "agent_token: fixture-secret\nsnapshot: {retention: 60}\n";
    let mut project = Project::running(Distribution::Embedded, &["s1"], site);
    assert_eq!(decode::<HostIdentity>(files[0].1.as_bytes()).unwrap().cluster.name, "prod");
    for (name, text) in files {
        let path = format!("/lab/s1/etc/k3sup/k3sup-{name}.json");
        project.world().host("s1").files.get_mut(&path).unwrap().content = Some(text.into());
    }
    project.edit(SITE, "60", "61");
    project.up().unwrap();
    assert_eq!(project.screen.plan, ["snapshot.retention: 60 → 61", "restart s1"]);
}

#[test]
fn the_finished_hosts_of_a_stored_operation_are_read() {
    let history: History = decode(include_bytes!("fixtures/unfinished-restart.json")).unwrap();
    assert_eq!(history.operations[0].finished_hosts, ["s1"]);
}

#[test]
fn only_a_run_without_changes_gives_its_sessions_back() {
    let mut project = Project::running(Distribution::K3s, &["s1"], "{}");
    for (settings, expected) in [("{}", true), ("config: {node-label: [a=b]}", false)] {
        project.world().returned_sessions.clear();
        project.write(SITE, settings);
        project.up().unwrap();
        assert_eq!(project.world().returned_sessions.contains(&"s1".to_owned()), expected);
    }
}

#[test]
fn only_its_option_or_a_yes_at_a_terminal_creates_an_empty_cluster() {
    for distribution in DISTRIBUTIONS {
        let mut lost = Project::running(distribution, &["s1"], "{}");
        assert!(!lost.has_warning("EMPTY"));
        lost.world().host("s1").running = false;
        lost.world().host("s1").disk = None;
        lost.fork().assert_refused("EMPTY cluster");

        let mut project = lost.fork();
        project.accepted_risks = [Risk::Slip, Risk::NoSnapshot, Risk::StrandedData].into();
        (project.keeps_changes, project.options.force) = (true, true);
        (project.assume_yes, project.screen.answer) = (true, Some("y"));
        project.assert_refused("EMPTY cluster");
        (project.assume_yes, project.screen.answer) = (false, Some(""));
        assert_eq!(project.up().unwrap_err().code, ExitCode::Declined);

        project.screen.answer = Some("y");
        lost.accepted_risks.insert(Risk::EmptyCluster);
        assert!(project.up().unwrap().changed && lost.up().unwrap().changed);
    }
}

#[test]
fn up_does_not_join_the_agents_to_a_cluster_that_a_boot_has_created() {
    let mut project = Project::running(Distribution::K3s, &["s1", "a1"], "{}");
    project.world().boot_without_data("s1");
    project.assert_refused("belong to a cluster with another CA: a1");
}

#[test]
fn the_snapshot_directory_is_not_created_below_a_missing_mount() {
    for distribution in DISTRIBUTIONS {
        let mut project = Project::running(distribution, &["s1"], "{}");
        let put = |project: &Project, path: &str, text: &'static str| {
            let file = FakeFile { content: Some(text.into()), mode: 0o644 };
            project.world().host("s1").files.insert(path.to_owned(), file);
        };
        let exists = |project: &Project| project.world().hosts["s1"].files.contains_key("/nas/k3s");
        put(&project, "/etc/fstab", "nas:/share /nas nfs nofail");
        put(&project, "/proc/mounts", "/dev/sda / ext4");
        project.write(SITE, "config: {etcd-snapshot-dir: /nas/k3s}");
        project.up().unwrap();
        assert!(!exists(&project) && project.has_warning("because /nas is not mounted"));
        put(&project, "/proc/mounts", "/dev/sda / ext4\nnas:/share /nas nfs");
        project.up().unwrap();
        assert!(exists(&project) && !project.has_warning("not mounted"));
        project.world().host("s1").files.get_mut("/nas/k3s").unwrap().mode = 0o755;
        project.up().unwrap();
        let is_private = project.world().hosts["s1"].files["/nas/k3s"].mode == 0o700;
        assert_eq!(is_private, distribution == Distribution::Embedded);
        project.write(SITE, "config: {etcd-snapshot-dir: snapshots}");
        assert!(project.up().unwrap_err().message.contains("the relative path snapshots"));
    }
}
