//! Tests of the driver: every kind of disruption meets every fault, on both distributions.

use k3sup_rs_protocol::{Nic, NicAddress};

use super::transactions::{SETTING, serving};
use super::*;
use crate::fake::crash_points;
use crate::observe::ClusterRun as _;

const HOSTS: [&str; 3] = ["s1", "s2", "s3"];

/// A command, and the edit that gives it something to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Up,
    Upgrade,
    Restart,
    Reboot,
    RotateCertificates,
}

/// Returns the commands that restart the nodes of `distribution`.
pub(super) fn commands(distribution: Distribution) -> Vec<Command> {
    let mut commands = vec![Command::Up, Command::Upgrade, Command::Restart, Command::Reboot];
    commands.extend((distribution == Distribution::K3s).then_some(Command::RotateCertificates));
    commands
}

impl Project {
    /// Returns a copy in which `command` has work to do.
    pub(super) fn before(&self, command: Command) -> Self {
        let mut project = self.fork();
        project.options.break_lock = true;
        let mut world = project.world();
        (world.changes, world.started) = (0, Vec::new());
        let is_k3s = world.distribution == Distribution::K3s;
        drop(world);
        match command {
            Command::Up => project.write(SITE, "config: {tls-san: [harmless]}"),
            Command::Upgrade if is_k3s => project.write("k3s", "v1.35.7+k3s1"),
            Command::Upgrade => project.write(SITE, "upgrade_to: '{{ inventory_dir }}/k3s'"),
            Command::Reboot => project.write(SITE, "reboot_all: true"),
            Command::Restart | Command::RotateCertificates => {}
        }
        project
    }

    pub(super) fn completes(&mut self, command: Command) -> bool {
        let (spec, playbook) = match command {
            Command::Up => return self.succeeds(),
            Command::Upgrade => (OperationSpec::UPGRADE, "upgrade.yml"),
            Command::Restart => (OperationSpec::RESTART, "restart.yml"),
            Command::Reboot => (OperationSpec::REBOOT, "reboot.yml"),
            Command::RotateCertificates => {
                (OperationSpec::ROTATE_CERTIFICATES, "certificate-rotate.yml")
            }
        };
        let (mut screen, phases) = (Screen::default(), spec.phases());
        let result = self.supervise(spec, async |project, envelope, supervisor| {
            supervisor.check_restarts()?;
            supervisor.begin().await?;
            let (job, step) =
                (project.job(envelope, playbook), Some(Participation::Step(envelope)));
            let summary = execute(job, step, &phases, None, &mut screen).await?;
            if summary.failed.is_empty() && summary.unreachable.is_empty() {
                return Ok(());
            }
            Err(Failure::new(ExitCode::HostFailed, "a host has failed"))
        });
        self.screen.warnings.extend(screen.warnings);
        self.screen.warnings.extend(result.as_ref().err().map(|it| it.message.clone()));
        result.is_ok()
    }

    /// Returns the hosts whose node has started since the last call.
    fn take_started(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.world().started).into_iter().collect()
    }

    /// Repeats `command` without its fault, and asserts that the cluster is as it should be.
    #[track_caller]
    fn assert_recovers(&mut self, command: Command, case: &str) {
        assert!(self.completes(command), "{case}: {:#?}", self.screen.warnings);
        self.assert_unharmed(case);
        let world = self.world();
        assert!(!world.quorum_lost && HOSTS.iter().all(|it| world.hosts[*it].running), "{case}");
    }

    fn has_setting(&self, host: &str, text: &str) -> bool {
        self.world().hosts[host].started_with.as_ref().is_some_and(|files| files.contains(text))
    }
}

fn for_each_command(test: impl Fn(&Project, Command, &str)) {
    for distribution in DISTRIBUTIONS {
        let cluster = serving(distribution, &HOSTS);
        for command in commands(distribution) {
            test(&cluster, command, &format!("{distribution:?}, {command:?}"));
        }
    }
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn a_node_that_does_not_start_ends_the_rollout() {
    for_each_command(|cluster, command, case| {
        let mut project = cluster.before(command);
        for host in project.world().hosts.values_mut() {
            host.crashes_left = 2;
        }
        assert!(!project.completes(command), "{case}");
        let has_crashed = |host: &&&str| project.world().hosts[**host].crashes_left == 0;
        assert_eq!(HOSTS.iter().filter(has_crashed).count(), 1, "{case}");
        let is_undone = HOSTS.iter().all(|host| project.world().hosts[*host].running);
        assert_eq!(is_undone, matches!(command, Command::Up | Command::Upgrade), "{case}");
        project.world().hosts.values_mut().for_each(|host| host.crashes_left = 0);
        // The service manager would have started the node again by now.
        assert!(is_undone || project.succeeds(), "{case}: {:#?}", project.screen.warnings);
        project.assert_recovers(command, case);
    });
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn pods_that_are_ready_only_now_and_then_end_the_rollout() {
    for_each_command(|cluster, command, case| {
        let mut project = cluster.before(command);
        project.world().application.as_mut().unwrap().ready_on = HOSTS.map(String::from).into();
        project.world().application.as_mut().unwrap().replicas = 3;
        project.world().application.as_mut().unwrap().flaps_after_a_start = true;
        assert!(!project.completes(command), "{case}");
        assert_eq!(project.world().started.iter().collect::<BTreeSet<_>>().len(), 1, "{case}");
        assert!(!project.completes(command), "{case}: the second run must not take it as given");
        assert_eq!(project.take_started().len(), 1, "{case}");
        let mut world = project.world();
        let application = world.application.as_mut().unwrap();
        (application.flaps_after_a_start, application.is_flapping) = (false, false);
        application.replicas = 2;
        drop(world);
        project.assert_recovers(command, case);
    });
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn no_node_is_changed_while_its_applications_are_unknown() {
    for_each_command(|cluster, command, case| {
        let mut project = cluster.before(command);
        project.world().application.as_mut().unwrap().is_unreadable = true;
        assert!(!project.completes(command), "{case}");
        assert!(project.take_started().is_empty() && project.application().drained.is_empty());
        project.assert_unharmed(case);
        project.world().application.as_mut().unwrap().is_unreadable = false;
        project.assert_recovers(command, case);
    });
}

#[test]
fn an_agent_is_not_rebooted_by_a_run_that_has_lost_its_lock() {
    let mut project = serving(Distribution::K3s, &["s1", "s2", "a1"]).before(Command::Reboot);
    project.options.limit = Some("a1".to_owned());
    project.world().loses_locks_in_a_drain = true;
    assert!(!project.completes(Command::Reboot));
    assert_eq!(project.take_started(), BTreeSet::new());
    assert!(project.has_warning("has lost its lock"), "{:#?}", project.screen.warnings);
    // The advice is to run the command again once the other run has ended.
    project.world().loses_locks_in_a_drain = false;
    assert!(project.completes(Command::Reboot), "{:#?}", project.screen.warnings);
    assert_eq!(project.take_started(), BTreeSet::from(["a1".to_owned()]));
    project.assert_unharmed("the second run");
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn the_run_after_a_killed_one_finishes_every_node() {
    for_each_command(|cluster, command, case| {
        let mut whole = cluster.before(command);
        whole.assert_recovers(command, case);
        let count = whole.world().changes;
        for point in crash_points(1..count) {
            let (mut project, case) = (cluster.before(command), format!("{case}, {point}"));
            project.world().changes_left = Some(point);
            project.completes(command);
            project.world().changes_left = None;
            let is_stopped = HOSTS.iter().any(|host| !project.world().hosts[*host].running);
            assert!(!is_stopped || project.succeeds(), "{case}");
            project.assert_recovers(command, &case);
            assert_eq!(project.take_started().len(), HOSTS.len(), "{case}");
        }
    });
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn an_emptied_task_file_removes_no_drain_verification_or_rollback() {
    let cluster = serving(Distribution::K3s, &HOSTS);
    let files = crate::distribution::embedded_files();
    // Only these lie on the way of a disruption. Without one that declares it, nothing is disrupted.
    let parts =
        ["maintenance-", "rollback", "hook", "unblock", "release/", "passwd", "reencryption"];
    let paths = files.map(|(path, _)| *path).filter(|path| path.starts_with("playbooks/"));
    for path in paths.filter(|path| parts.iter().any(|part| path.contains(part))) {
        let emptied = |command| {
            let project = cluster.before(command);
            project.write(path, "[]");
            project
        };
        let mut project = emptied(Command::Upgrade);
        project.world().host("s2").crashes_left = 2;
        assert!(!project.completes(Command::Upgrade), "{path}");
        let node = project.world().hosts["s2"].clone();
        assert!(node.running && !node.version.contains("1.35.7"), "{path}");
        assert!(project.application().drained.contains(&"s2".to_owned()), "{path}");
        assert!(project.application().cordoned.is_empty(), "{path}");

        // `up` fails earlier without the facts of this file.
        if !path.contains("passwd") {
            let mut project = emptied(Command::Up);
            project.write(SITE, SETTING);
            project.fill("s2");
            project.fill("s3");
            assert!(!project.succeeds() && project.has_warning("was harmed"), "{path}");
            assert!(!project.has_setting("s1", "evicting"), "{path}");
            project.assert_unharmed(path);
        }
    }
}

#[test]
fn a_setting_that_a_later_node_rejects_is_undone_on_the_earlier_ones() {
    let mut project = serving(Distribution::K3s, &HOSTS).before(Command::Up);
    project.world().host("s3").crashes_left = 2;
    assert!(!project.succeeds());
    assert!(project.has_warning("also back on s2, s1"), "{:#?}", project.screen.warnings);
    assert!(HOSTS.iter().all(|host| !project.has_setting(host, "harmless")));
    project.assert_unharmed("after the rollback");
    project.write(SITE, "{}");
    project.take_started();
    assert!(project.succeeds() && project.take_started().is_empty());
}

#[test]
fn a_repeated_restart_or_reboot_continues_after_the_last_finished_node() {
    for command in [Command::Restart, Command::Reboot] {
        let mut project = serving(Distribution::K3s, &HOSTS).before(command);
        let mut probe = project.before(command);
        probe.assert_recovers(command, "without a fault");
        let last = probe.world().started.last().unwrap().clone();
        project.world().host(&last).crashes_left = 2;
        assert!(!project.completes(command));
        project.take_started();
        project.world().host(&last).running = true;
        project.assert_recovers(command, "the second run");
        assert_eq!(project.take_started(), [last].into(), "{command:?}");
        project.assert_recovers(command, "the third run");
        assert_eq!(project.take_started().len(), HOSTS.len());
    }
}

#[test]
fn the_next_node_waits_until_the_storage_has_recovered() {
    let cluster = serving(Distribution::K3s, &HOSTS);
    for command in [Command::Up, Command::Reboot] {
        let mut project = cluster.before(command);
        project.world().application.as_mut().unwrap().has_storage = true;
        assert!(!project.completes(command), "{command:?}");
        assert_eq!(project.take_started().len(), 1, "{command:?}");
        project.write("group_vars/all/ignore.yaml", "maintenance_ignore: data");
        project.assert_recovers(command, "with the problem ignored");
        assert!(project.has_warning("accepts that data is degraded"), "{command:?}");
    }
}

#[test]
fn storage_divides_a_batch_and_holds_back_a_removal() {
    let cluster = serving(Distribution::K3s, &["s1", "s2", "a1", "a2"]);
    let mut project = cluster.before(Command::Restart);
    project.write(SITE, "agent_batch: 2");
    project.write("group_vars/agents.yaml", "config: {debug: true}");
    project.world().application.as_mut().unwrap().has_storage = true;
    assert!(!project.succeeds());
    assert_eq!(project.take_started(), ["a1".to_owned()].into());

    let mut project = cluster.before(Command::Restart);
    let mut world = project.world();
    let application = world.application.as_mut().unwrap();
    (application.has_storage, application.is_degraded) = (true, true);
    drop(world);
    let (spec, mut screen) = (OperationSpec::REMOVE, Screen::default());
    let result = project.supervise(spec, async |project, envelope, _| {
        let mut job = project.job(envelope, "remove.yml");
        for name in ["leaving_node", "leaving_host"] {
            let value = k3sup_rs_template::Var::Plain("a1".into());
            Arc::make_mut(&mut job.fleet.extra).insert(name.to_owned(), value);
        }
        let step = Some(Participation::Step(envelope));
        execute(job, step, &spec.phases(), None, &mut screen).await.map(drop)
    });
    let failure = result.unwrap_err();
    assert!(failure.message.contains("conditions of a1 do not hold"), "{failure:?}");
    assert!(project.application().drained.is_empty());
}

#[test]
fn storage_holds_back_the_reset_of_a_node() {
    let mut project = serving(Distribution::K3s, &["s1", "s2", "a1"]);
    let mut world = project.world();
    let application = world.application.as_mut().unwrap();
    (application.has_storage, application.is_degraded) = (true, true);
    drop(world);
    project.options.limit = Some("a1".to_owned());
    let (spec, mut screen) = (OperationSpec::RESET, Screen::default());
    let result = project.supervise(spec, async |project, envelope, _| {
        let mut job = project.job(envelope, "reset.yml");
        job.options.past_fence = true;
        let step = Some(Participation::Step(envelope));
        execute(job, step, &spec.phases(), None, &mut screen).await.map(drop)
    });
    let failure = result.unwrap_err();
    assert!(failure.message.contains("conditions of a1 do not hold"), "{failure:?}");
    assert!(project.application().drained.is_empty());
}

#[test]
fn a_setting_is_refused_before_any_write_while_a_server_is_off() {
    let mut project = serving(Distribution::K3s, &HOSTS).before(Command::Up);
    let mut world = project.world();
    (world.host("s3").unreachable, world.host("s3").running) = (true, false);
    drop(world);
    for is_check in [true, false] {
        project.options.check = is_check;
        project.assert_refused("s3 is down");
    }
    project.options.tags = vec!["workloads".to_owned()];
    assert_eq!(project.up().unwrap().unreachable.len(), 1);
    assert!(project.take_started().is_empty());
}

#[test]
fn a_grace_period_that_ends_before_the_next_heartbeat_is_refused() {
    let mut project = serving(Distribution::K3s, &["s1", "s2", "a1"]);
    let setting = |period| {
        format!("config: {{kube-controller-manager-arg: [node-monitor-grace-period={period}]}}")
    };
    project.write(SITE, &setting("6s"));
    project.assert_refused("keep becoming not Ready");
    for other in [
        "config: {kube-controller-arg: [node-monitor-grace-period=6s]}",
        "extra_server_args: --kube-controller-manager-arg node-monitor-grace-period=6s",
        "config: {kube-controller-arg: ['node-monitor-grace-period={{ 2 * 3 }}s']}",
        "kubelet_config: {nodeLeaseDurationSeconds: 400}",
    ] {
        project.write(SITE, other);
        project.assert_refused("keep becoming not Ready");
    }
    project.write(SITE, &setting("20s"));
    assert!(project.succeeds());
}

#[test]
fn a_kubelet_that_would_reject_its_pods_is_not_restarted() {
    let mut project = serving(Distribution::K3s, &["s1", "s2"]);
    project.write(SITE, "config: {kubelet-arg: [allowed-unsafe-sysctls=net.core.somaxconn]}");
    project.up().unwrap();
    project.world().application.as_mut().unwrap().sysctl = Some("net.core.somaxconn".to_owned());
    project.write(SITE, "config: {kubelet-arg: [v=2]}");
    for is_check in [true, false] {
        project.options.check = is_check;
        project.assert_refused("s1: it would end a pod of Deployment shop/web\ns2: ");
    }
    let moved = "config: {kubelet-arg: [v=2]}\nkubelet_config: {allowedUnsafeSysctls: [net.core.somaxconn]}";
    project.write(SITE, moved);
    project.up().unwrap();
    project.write(SITE, "config: {kubelet-arg: [v=2]}");
    project.assert_refused("would not keep their running pods");

    project.write(SITE, moved);
    project.world().application.as_mut().unwrap().is_unselected = true;
    let check = |project: &mut Project| {
        project.supervise(OperationSpec::RESTART, async |_, _, it| it.check_restarts())
    };
    let failure = check(&mut project).unwrap_err();
    assert!(failure.message.contains("would not keep their running pods"), "{failure:?}");
    project.keeps_changes = true;
    check(&mut project).unwrap();
}

#[test]
fn an_after_hook_does_not_delay_a_rollback() {
    let mut project = serving(Distribution::K3s, &["s1", "s2"]);
    project.fill("s2");
    project.world().application.as_mut().unwrap().is_recorded = true;
    project.write(SITE, &format!("{SETTING}\nhooks: {{after: 'true'}}"));
    assert!(!project.succeeds() && project.has_warning("It was rolled back"));
    project.assert_unharmed("with a hook");
    // The judge looks every two seconds, and gives a pod without a node 30 seconds.
    let application = project.application();
    let looks = application.looks.load(std::sync::atomic::Ordering::Relaxed);
    assert!(application.waits == 0 && (1..20).contains(&looks), "{application:?}");
}

#[test]
fn the_agent_with_the_only_pods_of_a_workload_gets_a_setting_last() {
    let mut project = serving(Distribution::K3s, &["s1", "a1", "a2"]);
    project.world().application.as_mut().unwrap().ready_on = ["a1", "a1"].map(String::from).into();
    project.write("group_vars/agents.yaml", "config: {debug: true}");
    project.take_started();
    project.up().unwrap();
    assert_eq!(project.world().started, ["a2", "a1"]);
}

#[test]
fn a_kill_mode_in_the_inventorys_files_is_refused() {
    let mut project = serving(Distribution::K3s, &["s1", "s2"]);
    let unit = project.world().layout("s1").unit_file;
    let file = format!("dest: {unit}.d/kill.conf, content: KillMode=mixed");
    project.write(SITE, &format!("files: [{{{file}}}]"));
    project.assert_refused("kill.conf (from `files`) on s1");
}

#[test]
fn a_release_that_fails_on_one_agent_reaches_no_further_batch() {
    let mut project = serving(Distribution::K3s, &["s1", "s2", "a1", "a2", "a3", "a4"]);
    project.write(SITE, "agent_batch: 2");
    project.write("k3s", "v1.35.7+k3s1");
    project.world().host("a1").crashes_left = 9;
    project.take_started();
    assert!(!project.succeeds());
    let started = project.take_started();
    assert!(started.contains("a2") && !started.contains("a3"), "{started:?}");
}

#[test]
fn a_batch_that_has_all_replicas_is_drained_one_node_at_a_time() {
    for first_fails in [false, true] {
        let mut project = serving(Distribution::K3s, &["s1", "a1", "a2"]);
        project.write(SITE, "agent_batch: 2");
        project.write("k3s", "v1.35.7+k3s1");
        let mut world = project.world();
        let application = world.application.as_mut().unwrap();
        (application.ready_on, application.replicas) = (["a1", "a2"].map(String::from).into(), 2);
        world.host("a1").crashes_left = if first_fails { 9 } else { 0 };
        drop(world);
        project.take_started();
        assert_eq!(project.succeeds(), !first_fails, "{:#?}", project.screen.warnings);
        assert!(project.has_warning("a1, a2 are drained one at a time"));
        assert_eq!(project.take_started().contains("a2"), !first_fails);
    }
}

#[test]
fn the_only_server_is_judged_through_its_own_api_after_its_repair() {
    let mut project = serving(Distribution::K3s, &["s1", "a1"]);
    project.world().application.as_mut().unwrap().ready_on = vec!["s1".into(), "a1".into()];
    let (envelope, mut events) = (project.envelope(OperationSpec::UP).unwrap(), Vec::new());
    project.world().host("s1").running = false;
    let mut run = crate::policy::new_run(project.job(&envelope, "site.yml"), &mut events).unwrap();
    block_on(observation::observe(&mut run, observation::Depth::Nodes));
    project.world().host("s1").running = true;
    let query = k3sup_rs_protocol::ApiQuery::Workloads;
    assert!(block_on(crate::transaction::api::ask(&mut run, query)).is_ok());
    drop(run);
    assert!(project.succeeds());
}

#[test]
fn an_agent_that_does_not_start_is_rolled_back_although_its_batch_is_harmed() {
    let mut project = serving(Distribution::K3s, &["s1", "a1", "a2"]);
    project.write(SITE, "agent_batch: 2");
    project.write("k3s", "v1.35.7+k3s1");
    let mut world = project.world();
    let application = world.application.as_mut().unwrap();
    (application.ready_on, application.replicas) = (["s1", "a1", "a2"].map(String::from).into(), 3);
    drop(world);
    project.options.limit = Some("s1".to_owned());
    assert!(project.completes(Command::Upgrade));
    project.options.limit = None;
    project.world().host("a1").crashes_left = 2;
    project.world().application.as_mut().unwrap().flaps_after_a_start = true;
    assert!(!project.completes(Command::Upgrade));
    let node = project.world().hosts["a1"].clone();
    assert!(node.running && !node.version.contains("1.35.7"), "{:#?}", project.screen.warnings);
    assert!(
        project.has_warning("it runs the previous one again"),
        "{:#?}",
        project.screen.warnings
    );
    assert!(project.has_warning("new since the restart of a2"), "{:#?}", project.screen.warnings);
}

#[test]
fn doctor_predicts_the_drains_that_a_command_refuses() {
    let project = serving(Distribution::K3s, &HOSTS);
    project.world().application.as_mut().unwrap().pinned = ["s2", "s3"].map(String::from).into();
    let (envelope, mut events) = (project.envelope(OperationSpec::REBOOT).unwrap(), Vec::new());
    let mut run = crate::policy::new_run(project.job(&envelope, ""), &mut events).unwrap();
    let findings = block_on(async {
        run.gather(&Playbook { file: String::new(), plays: Vec::new() }).await.unwrap();
        assert!(crate::survey::safety_findings(&mut run).is_empty());
        crate::transaction::drains::predict(&mut run).await
    });
    let lines: Vec<_> = findings.iter().map(|finding| (finding.line(), finding.is_bad())).collect();
    assert_eq!(lines, [("s2: a budget".to_owned(), false), ("s3: a budget".to_owned(), false)]);
}

#[test]
fn a_drain_that_can_never_complete_is_refused_by_the_plan() {
    let cluster = serving(Distribution::K3s, &HOSTS);
    cluster.world().application.as_mut().unwrap().pinned = ["s2", "s3"].map(String::from).into();
    let expected = "cannot be drained\ns2: a budget\ns3: a budget";
    cluster.before(Command::Upgrade).assert_refused(expected);
    for command in [Command::Upgrade, Command::Reboot] {
        let mut project = cluster.before(command);
        project.options.check = true;
        assert!(!project.completes(command));
        assert!(project.has_warning("s2: a budget") && project.has_warning("s3: a budget"));
    }
    for choice in ["drain: false", "hooks: {before: 'true'}"] {
        let mut project = cluster.before(Command::Upgrade);
        project.write(SITE, choice);
        project.options.check = true;
        assert!(project.completes(Command::Upgrade), "{choice}: {:?}", project.screen.warnings);
    }
}

#[test]
fn a_new_port_needs_consent_and_then_restarts_the_agents() {
    let mut project = serving(Distribution::Embedded, &["s1", "s2", "a1"]);
    project.write(SITE, "config: {https-listen-port: 7443}");
    project.assert_refused(
        "until they restart after the servers: a1. Meanwhile, they reach no server",
    );
    project.keeps_changes = true;
    project.take_started();
    project.up().unwrap();
    assert!(project.take_started().contains("a1"));
    assert!(project.succeeds() && project.take_started().is_empty());
}

#[test]
fn turning_off_kube_proxy_under_an_application_needs_consent() {
    let mut project = serving(Distribution::K3s, &["s1", "s2", "a1"]);
    project.write(SITE, "config: {disable-kube-proxy: true}");
    project.assert_refused("without kube-proxy, each Service would stop working");
    project.keeps_changes = true;
    project.up().unwrap();
}

#[test]
fn another_directory_for_a_running_kubelet_needs_consent() {
    let mut project = serving(Distribution::K3s, &["s1", "s2", "a1"]);
    project.write(SITE, "config: {kubelet-arg: [root-dir=/data/kubelet, v=1]}");
    project.assert_refused("`root-dir` at /data/kubelet, the running pods of s1");
    project.keeps_changes = true;
    project.up().unwrap();
}

#[test]
fn another_cpu_policy_is_refused_while_a_node_has_the_state_of_the_former() {
    let mut project = serving(Distribution::K3s, &["s1", "s2", "a1"]);
    let path = "/var/lib/kubelet/cpu_manager_state";
    let state =
        crate::fake::FakeFile { content: Some(r#"{"policyName":"none"}"#.into()), mode: 0o600 };
    project.world().host("a1").files.insert(path.to_owned(), state);
    project.write(SITE, "kubelet_config: {cpuManagerPolicy: static}");
    project.assert_refused("the kubelet of a1 would not start while");
    project.world().host("a1").files.remove(path);
    project.up().unwrap();
}

#[test]
fn a_mode_of_kube_proxy_needs_its_program() {
    let mut project = serving(Distribution::K3s, &["s1", "a1"]);
    project.write(SITE, "config: {kube-proxy-arg: [proxy-mode=nftables]}");
    project.assert_refused("no Service would work on s1, a1: kube-proxy needs the program nft");
}

#[test]
fn a_servers_setting_on_an_agent_restarts_no_node() {
    let mut project = serving(Distribution::K3s, &["s1", "s2", "a1", "a2"]);
    project.write("host_vars/a2.yaml", "config: {embedded-registry: true}");
    project.take_started();
    project.up().unwrap();
    assert!(project.take_started().is_empty());
}

#[test]
fn agents_restart_after_the_servers_for_a_setting_that_they_fetch() {
    let cluster = serving(Distribution::K3s, &["s1", "s2", "a1"]);
    for (edit, needs_consent, restarts_agent) in [
        ("config: {flannel-backend: vxlan}", false, false),
        ("config: {flannel-backend: none}", false, false),
        ("config: {embedded-registry: true}", false, true),
        ("config: {flannel-backend: host-gw}", true, true),
        ("extra_server_args: --flannel-backend=host-gw", true, true),
    ] {
        let mut project = cluster.fork();
        project.write(SITE, edit);
        if needs_consent {
            project.assert_refused("keep the old `flannel-backend` until they restart");
            project.options.tags = vec!["workloads".to_owned()];
            project.up().unwrap();
            (project.options.tags, project.keeps_changes) = (Vec::new(), true);
        }
        project.take_started();
        project.up().unwrap();
        assert_eq!(project.world().started.last().unwrap() == "a1", restarts_agent, "{edit}");
        assert_eq!(project.screen.plan.last().unwrap().ends_with("a1"), restarts_agent, "{edit}");
        assert!(!project.up().unwrap().changed, "{edit}");
    }
}

#[test]
fn unreadable_applications_are_neither_deployed_nor_without_node_ports() {
    let mut project = serving(Distribution::K3s, &["s1", "s2"]);
    project.write(SITE, "manifests_timeout: 0");
    project.up().unwrap();
    project.world().application.as_mut().unwrap().has_unknown_rollouts = true;
    let failure = project.try_up().unwrap_err();
    assert!(failure.message.contains("unknown whether the applications serve"), "{failure:?}");

    let address = NicAddress { address: [10, 0, 0, 1].into(), prefix: 24, broadcast: None };
    project.world().host("s1").nics.push(Nic { addresses: vec![address], ..Nic::default() });
    project.write(SITE, "config: {kube-proxy-arg: [nodeport-addresses=192.0.2.0/24]}");
    project.assert_refused("cannot check the arguments of the components");
}

#[test]
fn a_restart_of_k3s_undoes_no_edit_without_consent() {
    let cluster = serving(Distribution::K3s, &["s1", "s2"]);
    let map = serde_json::json!({ "metadata": {
        "name": "local-path-config",
        "annotations": {
            "objectset.rio.cattle.io/owner-gvk": "k3s.cattle.io/v1, Kind=Addon",
            "objectset.rio.cattle.io/owner-name": "local-storage",
        },
        "managedFields": [{ "manager": "kubectl-edit", "fieldsV1": { "f:data": { "f:setup": {} } } }],
    } });
    cluster
        .world()
        .objects
        .push(("configmaps?labelSelector", serde_json::json!({ "items": [map] })));
    cluster.write(SITE, "config: {tls-san: [a.test]}");
    let [mut refused, mut accepted, mut skipped] = [(); 3].map(|()| cluster.fork());
    refused.assert_refused("local-path-config was edited with kubectl");
    accepted.accepted_risks.insert(Risk::LostEdits);
    accepted.up().unwrap();
    for host in ["s1", "s2"] {
        let data = skipped.world().layout(host).data_dir;
        let file = crate::fake::FakeFile { content: Some("".into()), mode: 0o600 };
        let path = format!("{data}/server/manifests/local-storage.yaml.skip");
        skipped.world().host(host).files.insert(path, file);
    }
    skipped.up().unwrap();
}
