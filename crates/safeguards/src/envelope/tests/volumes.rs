//! Tests that `up` starts a reinstalled host only after restoring its volumes.

use super::*;

const SETTINGS: &str = "volume_backup: {repository: /backups, password: saved}\n\
    volume_restic_binary: /bin/true";

/// Returns a cluster whose servers are stopped, and whose host `reinstalled` is empty.
fn stopped_cluster(reinstalled: &str) -> Project {
    let project = Project::running(Distribution::K3s, &["s1", "s2", "s3", "a1"], SETTINGS);
    let mut world = project.world();
    world.hosts.values_mut().for_each(|host| host.running = false);
    let host = world.host(reinstalled);
    (host.enabled, host.disk) = (false, None);
    host.files.clear();
    world.started.clear();
    world.ran.clear();
    drop(world);
    project
}

fn restored_hosts(project: &Project) -> Vec<String> {
    let world = project.world();
    let restores = world.ran.iter().filter(|(_, argv)| argv.contains(&"restore-volumes".into()));
    restores.map(|(host, _)| host.clone()).collect()
}

#[test]
fn the_volumes_are_restored_once_the_stopped_servers_can_list_them() {
    for host in ["a1", "s3"] {
        let mut project = stopped_cluster(host);
        project.world().lists_volumes = true;
        project.up().unwrap();
        assert_eq!(restored_hosts(&project), [host]);
    }
}

#[test]
fn a_host_whose_volumes_cannot_be_listed_does_not_start() {
    let mut project = stopped_cluster("a1");
    let failure = project.try_up().unwrap_err();
    assert!(failure.hints[0].contains("volume_restore=false"), "{failure:?}");
    assert_eq!(project.world().started, ["s1", "s2", "s3"]);
    project.write(SITE, &format!("{SETTINGS}\nvolume_restore: false"));
    project.up().unwrap();
    assert!(restored_hosts(&project).is_empty());
}
