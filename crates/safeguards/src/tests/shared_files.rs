//! Edits of one file by several hosts.

use k3sup_rs_protocol::{Change, ChangeResult, Read, ReadResult};
use k3sup_rs_runner::Connector;
use k3sup_rs_runner::Job;
use k3sup_rs_runner::Options;
use k3sup_rs_runner::files::library::Library;
use k3sup_rs_runner::hosts::fleet::FleetHost;

use super::*;

/// Gives all hosts the disk of `agent1`, and the machine ID that the function returns for a name.
struct SharedDisk(FakeConnector, fn(&str) -> &str);

struct SharedDiskSession {
    inner: Box<dyn Session>,
    machine_id: String,
}

impl Connector for SharedDisk {
    fn connect<'a>(
        &'a self,
        host: &'a FleetHost,
        user: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Box<dyn Session>, RemoteError>> {
        Box::pin(async move {
            let inner = self.0.connect(&FleetHost::new("agent1"), user).await?;
            let machine_id = self.1(&host.name).to_owned();
            Ok(Box::new(SharedDiskSession { inner, machine_id }) as Box<dyn Session>)
        })
    }
}

impl Session for SharedDiskSession {
    fn read(&mut self, reads: Vec<Read>) -> Reply<'_, ReadResult> {
        Box::pin(async move {
            let mut results = self.inner.read(reads).await?;
            for result in &mut results {
                if let Ok(ReadResult::Facts(facts)) = result {
                    facts.machine_id.clone_from(&self.machine_id);
                }
            }
            Ok(results)
        })
    }

    fn change(&mut self, changes: Vec<Change>) -> Reply<'_, ChangeResult> {
        self.inner.change(changes)
    }

    fn round_trips(&self) -> u64 {
        self.inner.round_trips()
    }
}

/// Lets two hosts add their names to one file, and returns the file.
fn members(keywords: &str, forks: usize, machine_id: fn(&str) -> &str) -> String {
    let mut cluster = TestCluster::new(0, 2);
    let edit = "lineinfile: {path: /members, line: '{{ inventory_hostname }}', create: true}";
    let text = format!("- {{hosts: all, gather_facts: false, {keywords} tasks: [{{{edit}}}]}}");
    let job = Job {
        playbook: "play.yml",
        library: Library::built_in(&BUILT_INS).with_playbook("play.yml", text).user_defined(),
        fleet: cluster.fleet.clone(),
        options: Options { forks, ..cluster.options.clone() },
        connector: &SharedDisk(FakeConnector(Arc::clone(&cluster.world)), machine_id),
        id: "run".to_owned(),
        stamp: String::new(),
        journal: None,
        interrupted: Arc::default(),
    };
    block_on(execute(job, &mut cluster.events)).unwrap();
    let content = cluster.world.lock().host("agent1").files["/members"].content.clone();
    String::from_utf8(content.unwrap().to_vec()).unwrap()
}

#[test]
fn two_names_of_one_machine_keep_both_edits() {
    assert_eq!(members("", 5, |_| "same"), "agent1\nagent2\n");
}

#[test]
fn machines_that_take_turns_on_a_shared_file_system_keep_both_edits() {
    for (keywords, forks) in [("throttle: 1,", 5), ("serial: 1,", 5), ("", 1)] {
        assert_eq!(members(keywords, forks, |name| name), "agent1\nagent2\n", "{keywords}");
    }
}
