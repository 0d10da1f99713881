//! Every command with every discrepancy between hosts and inventory, and the procedure for each.

use super::super::identity::DiscrepancyKind::{self, *};
use super::super::spec::IdentityPolicy;
use super::*;

const HOSTS: [&str; 4] = ["s1", "s2", "s3", "a1"];
const INVENTORY: &str = "inventory.yaml";

impl Project {
    /// Makes the inventory's `host` lead to `machine`.
    fn point(&self, host: &str, machine: &str) {
        self.world().machines.insert(host.to_owned(), machine.to_owned());
    }

    /// Boots a copy of the disk of `original` as `s9`, and adds that to the inventory.
    fn add_clone(&self, original: &str) {
        let mut world = self.world();
        let source = world.hosts[original].clone();
        let moved = source
            .files
            .into_iter()
            .map(|(path, file)| (path.replace(&format!("/{original}/"), "/s9/"), file));
        let clone = world.host("s9");
        (clone.files, clone.disk) = (moved.collect(), source.disk);
        self.edit(INVENTORY, "    s3:\n", "    s3:\n    s9:\n");
    }
}

/// Brings about `kind`. Returns a part of its message, and the next kind, so that none is forgotten.
fn arrange(project: &Project, kind: DiscrepancyKind) -> (&'static str, Option<DiscrepancyKind>) {
    let edit = |from, to| project.edit(INVENTORY, from, to);
    match kind {
        OtherCluster => {
            edit("prod", "stage");
            edit("    s1:\n    s2:\n", "    s8:\n    s9:\n");
            ("s3 belongs to another cluster", Some(OtherMembers))
        }
        OtherMembers => {
            project.point("s1", "s8");
            project.point("s2", "s9");
            ("most of its servers are not in the inventory", Some(OtherServers))
        }
        OtherServers => {
            edit("    s1:\n    s2:\n    s3:\n", "    s9:\n");
            ("a1 belongs to another cluster", Some(OtherDistribution))
        }
        OtherDistribution => {
            let is_k3s = project.world().distribution == Distribution::K3s;
            let k3s = "distribution: k3s\nk3s_binary: '{{ inventory_dir }}/k3s'";
            project.write(SITE, if is_k3s { "distribution: builtin" } else { k3s });
            ("has the other `distribution`", Some(RenamedCluster))
        }
        RenamedCluster => {
            edit("prod", "stage");
            ("these hosts are cluster prod", Some(WrongMachine))
        }
        WrongMachine => {
            project.point("s1", "s2");
            project.point("s2", "s1");
            ("calls s1 has the node \"s2\"", Some(Clone))
        }
        Clone => {
            project.add_clone("s3");
            ("s9 is a clone", Some(RunsElsewhere))
        }
        RunsElsewhere => {
            project.point("s3", "s9");
            ("s3 is running at 10.0.0.3", Some(RenamedHost))
        }
        RenamedHost => {
            edit("s3:", "shed:");
            project.point("shed", "s3");
            ("shed was renamed", Some(ChangedRole))
        }
        ChangedRole => {
            edit("    s3:\n", "");
            edit("    a1:\n", "    a1:\n    s3:\n");
            ("the role of s3 has changed", Some(Reinstalled))
        }
        Reinstalled => {
            let mut world = project.world();
            let host = world.host("s3");
            (host.running, host.disk, host.files) = (false, None, BTreeMap::new());
            ("s3 was reinstalled", Some(MissingServer))
        }
        MissingServer => {
            edit("    s3:\n", "");
            ("not in the inventory", Some(MissingNode))
        }
        MissingNode => {
            edit("    a1:\n", "");
            ("the node a1 is not in the inventory", None)
        }
    }
}

/// Returns whether a command must refuse the situation of `kind`.
fn is_refused(policy: IdentityPolicy, kind: DiscrepancyKind) -> bool {
    match (kind, policy) {
        (MissingServer, IdentityPolicy::Erases | IdentityPolicy::NewMembers)
        | (OtherDistribution, _) => true,
        (Reinstalled | MissingServer | MissingNode, _)
        | (RenamedHost, IdentityPolicy::NewMembers)
        | (RenamedHost | WrongMachine | Clone, IdentityPolicy::Erases) => false,
        (OtherCluster | OtherMembers | RenamedCluster, _) => {
            policy != IdentityPolicy::GeneratedInventory
        }
        _ => policy != IdentityPolicy::SameCluster,
    }
}

fn check_all_commands(project: &mut Project, kind: DiscrepancyKind, expected: &str) {
    let changes = project.world().changes;
    let mut specs = OperationSpec::ALL.to_vec();
    // Records influence the discrepancy, but not what a command does about it.
    if project.record("a1", "identity").is_none() {
        specs.sort_by_key(|spec| spec.identity as u8);
        specs.dedup_by_key(|spec| spec.identity);
    }
    for spec in specs {
        let result = project.admit(spec);
        let context = format!("`{}` with {kind:?}: {result:?}", spec.command);
        assert_eq!(result.is_err(), is_refused(spec.identity, kind), "{context}");
        if let Err(failure) = result {
            assert!(
                failure.code == ExitCode::Refused && failure.message.contains(expected),
                "{context}"
            );
        }
    }
    assert_eq!(project.world().changes, changes);
    if kind.is_conflict() {
        project.assert_refused(expected);
    } else {
        project.up().unwrap();
        assert!(project.has_warning(expected), "{kind:?}: {:?}", project.screen.warnings);
    }
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn every_command_applies_its_policy_to_every_discrepancy_with_and_without_records() {
    for distribution in DISTRIBUTIONS {
        let cluster = Project::running(distribution, &HOSTS, "");
        let mut next = Some(OtherCluster);
        while let Some(kind) = next {
            let mut project = cluster.fork();
            let expected;
            (expected, next) = arrange(&project, kind);
            let mut unrecorded = project.fork();
            check_all_commands(&mut project, kind, expected);
            if !matches!(kind, OtherDistribution | RenamedCluster) {
                unrecorded.delete_records();
                check_all_commands(&mut unrecorded, kind, expected);
                let is_stamped = unrecorded.record("s1", "identity").is_some();
                assert_eq!(is_stamped, matches!(kind, Reinstalled | MissingNode), "{kind:?}");
            }
        }
    }
}

#[test]
fn the_node_name_of_another_host_is_not_taken_for_a_new_name() {
    let mut project = Project::running(Distribution::Embedded, &["s1", "a1", "a2"], "");
    let setting = "    a2: {config: {node-name: a1}}\n";
    project.edit(INVENTORY, "    a2:\n", setting);
    project.assert_refused("the node name a1, which another host has");
    project.edit(INVENTORY, setting, "    a2:\n");
    project.up().unwrap();
}

#[test]
fn an_upgrade_names_the_node_that_the_inventory_lacks() {
    let mut project = Project::running(Distribution::Embedded, &["s1", "a1"], "");
    let (expected, _) = arrange(&project, MissingNode);
    project.admit(OperationSpec::UPGRADE).unwrap();
    assert!(project.has_warning(expected), "{:?}", project.screen.warnings);
}

#[test]
fn a_cluster_is_renamed_without_a_restart_and_a_host_that_was_off_follows() {
    let mut project = Project::running(Distribution::Embedded, &HOSTS, "");
    project.edit(INVENTORY, "prod", "home");
    project.from_cluster = Some("other");
    project.assert_refused("these hosts are cluster prod");
    project.from_cluster = Some("prod");
    project.world().host("a1").unreachable = true;
    assert!(!project.up().unwrap().changed);
    project.from_cluster = None;
    project.world().host("a1").unreachable = false;
    assert!(!project.up().unwrap().changed);
    assert!(HOSTS.iter().all(|it| project.record(it, "identity").unwrap().contains("\"home\"")));
    project.edit(INVENTORY, "home", "prod");
    project.assert_refused("these hosts are cluster home");
}

#[test]
fn a_clone_is_erased_without_its_original_and_a_second_address_is_no_clone() {
    for distribution in DISTRIBUTIONS {
        let mut project = Project::running(distribution, &HOSTS, "");
        project.add_clone("s3");
        let mut alias = project.fork();
        alias.point("s9", "s3");
        alias.options.limit = Some("s9".to_owned());
        assert!(alias.admit(OperationSpec::RESET).unwrap_err().message.contains("has the node"));

        project.options.limit = Some("s9".to_owned());
        let erased =
            project.supervise(OperationSpec::RESET, async |project, envelope, supervisor| {
                supervisor.begin().await?;
                let mut job = project.job(envelope, "reset.yml");
                job.options.ends_cluster = envelope.targets_only_strangers();
                let step = Some(Participation::Step(envelope));
                execute(job, step, Phase::MAINTENANCE, None, &mut Vec::new()).await.map(drop)
            });
        erased.unwrap();
        let world = project.world();
        assert_eq!(world.clusters.values().map(BTreeMap::len).sum::<usize>(), 3);
        assert!(world.hosts["s9"].disk.is_none() && world.hosts["s3"].running);
    }
}

#[test]
fn a_foreign_host_is_erased_only_under_the_name_of_its_cluster() {
    let mut project = Project::running(Distribution::Embedded, &HOSTS, "");
    arrange(&project, OtherCluster);
    project.options.limit = Some("s3".to_owned());
    for (name, is_allowed) in [(None, false), (Some("stage"), false), (Some("prod"), true)] {
        project.from_cluster = name;
        assert_eq!(project.admit(OperationSpec::RESET).is_ok(), is_allowed, "{name:?}");
    }
    project.world().host("s1").running = false;
    assert!(project.admit(OperationSpec::RESET).unwrap_err().message.contains("lose their quorum"));
}

#[test]
fn a_host_of_another_cluster_with_the_same_name_is_refused() {
    let mut project = Project::running(Distribution::Embedded, &["s1", "a1"], "");
    let mut other = Project::new(Distribution::Embedded, &["s1", "a1"]);
    other.world().next_id = 100;
    other.up().unwrap();
    project.world().host("a1").files = other.world().host("a1").files.clone();
    project.assert_refused("a1 belongs to another cluster");
}
