//! Tests of the engine against in-memory hosts.

mod balancers;
mod bootstrap;
mod lookahead;
mod node_files;
mod overrides;
mod phases;
mod rolling;
mod shared_files;
mod syntax;
mod task_errors;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use futures::future::BoxFuture;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::HostError;
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_runner::Connector;
use k3sup_rs_runner::Job;
use k3sup_rs_runner::Options;
use k3sup_rs_runner::RunSummary;
use k3sup_rs_runner::event::{Event, Status, TaskResult};
use k3sup_rs_runner::files::library::Library;
use k3sup_rs_runner::hosts::fleet::Fleet;
use k3sup_rs_runner::hosts::fleet::FleetHost;
use k3sup_rs_ssh::{RemoteError, Session};
use k3sup_rs_template::Vars;
use parking_lot::Mutex;

use super::fake::{FakeConnector, FakeWorld};
use super::*;

type Reply<'a, T> = BoxFuture<'a, Result<Vec<Result<T, HostError>>, RemoteError>>;

/// A token secret that must never appear in the output.
const SECRET: &str = "hunter22hunter22hunter22hunter22";

/// A set of fake hosts, with an engine to run playbooks on them.
struct TestCluster {
    world: Arc<Mutex<FakeWorld>>,
    fleet: Fleet,
    options: Options,
    events: Vec<Event>,
    runs: u32,
    /// Whether the playbooks are user-defined.
    is_user_defined: bool,
    /// The hosts that the last run tried to connect to.
    contacted: BTreeSet<String>,
}

struct RecordingConnector(FakeConnector, Mutex<BTreeSet<String>>);

impl Connector for RecordingConnector {
    fn connect<'a>(
        &'a self,
        host: &'a FleetHost,
        user: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Box<dyn Session>, RemoteError>> {
        self.1.lock().insert(host.name.clone());
        self.0.connect(host, user)
    }
}

impl TestCluster {
    fn new(servers: usize, agents: usize) -> Self {
        let servers: Vec<String> = (1..=servers).map(|number| format!("server{number}")).collect();
        let agents: Vec<String> = (1..=agents).map(|number| format!("agent{number}")).collect();
        let roles: Vec<(&str, Role)> = servers
            .iter()
            .map(|name| (name.as_str(), Role::Server))
            .chain(agents.iter().map(|name| (name.as_str(), Role::Agent)))
            .collect();
        let host = |(name, role): &(&str, Role)| FleetHost {
            name: (*name).to_owned(),
            role: Some(*role),
            groups: BTreeSet::from([format!("{role:?}s").to_lowercase()]),
            vars: Vars::for_host(*name),
            become_: None,
            become_user: "root".to_owned(),
            login: BTreeMap::new(),
            needs_program: true,
        };
        let fleet = Fleet {
            hosts: roles.iter().map(host).collect(),
            groups: BTreeMap::from([
                ("servers".to_owned(), servers.clone()),
                ("agents".to_owned(), agents.clone()),
            ]),
            cluster_name: "lab".to_owned(),
            token: Secret::new(SECRET),
            ..Fleet::default()
        };
        Self {
            world: Arc::new(Mutex::new(FakeWorld::new(&roles))),
            fleet,
            options: Options { diff: true, verbosity: 1, ..Options::default() },
            events: Vec::new(),
            runs: 0,
            is_user_defined: false,
            contacted: BTreeSet::new(),
        }
    }

    /// Adds load balancers.
    fn with_balancers(mut self, count: usize) -> Self {
        let names: Vec<String> = (1..=count).map(|number| format!("lb{number}")).collect();
        for (number, name) in names.iter().enumerate() {
            let mut vars = Vars::for_host(name.as_str());
            let address = format!("10.0.9.{}", number + 1);
            vars.set("ansible_host", k3sup_rs_template::Var::Plain(address.as_str().into()));
            self.fleet.hosts.push(FleetHost {
                name: name.clone(),
                role: Some(Role::LoadBalancer),
                groups: BTreeSet::from(["loadbalancers".to_owned()]),
                vars,
                become_: None,
                become_user: "root".to_owned(),
                login: BTreeMap::new(),
                needs_program: true,
            });
            let role = Some(Role::LoadBalancer);
            let host = super::fake::FakeHost { address, role, ..super::fake::FakeHost::default() };
            self.world.lock().hosts.insert(name.clone(), host);
        }
        self.fleet.groups.insert("loadbalancers".to_owned(), names);
        self
    }

    /// Runs `playbook` with the files of `directory`, or the built-in ones.
    async fn play(
        &mut self,
        playbook: &str,
        directory: Option<&Path>,
    ) -> Result<RunSummary, Failure> {
        self.runs += 1;
        let library = directory.map_or_else(
            || Library::built_in(&BUILT_INS),
            |path| Library::new(&BUILT_INS, Some(path), path),
        );
        let library = if self.is_user_defined { library.user_defined() } else { library };
        let connector =
            RecordingConnector(FakeConnector(Arc::clone(&self.world)), Mutex::default());
        let job = Job {
            playbook,
            library,
            fleet: self.fleet.clone(),
            options: self.options.clone(),
            connector: &connector,
            id: format!("run{}", self.runs),
            stamp: "20260101000000".to_owned(),
            journal: None,
            interrupted: Arc::new(AtomicBool::new(false)),
        };
        self.events.clear();
        let summary = execute(job, &mut self.events).await;
        self.contacted = connector.1.into_inner();
        let shown = format!("{:?}", self.events);
        assert!(!shown.contains(SECRET), "the secret appears in an event");
        summary
    }

    async fn up(&mut self) -> Result<RunSummary, Failure> {
        self.play("site.yml", None).await
    }

    fn results(&self) -> impl Iterator<Item = &TaskResult> {
        self.events.iter().filter_map(|event| match event {
            Event::Result(result) => Some(&**result),
            _ => None,
        })
    }

    /// Returns `host task: status` for each result whose status is in `wanted`.
    fn result_lines(&self, wanted: &[Status]) -> Vec<String> {
        let chosen = self.results().filter(|result| wanted.contains(&result.status));
        chosen
            .map(|result| format!("{} {}: {:?}", result.host, result.task, result.status))
            .collect()
    }
}

pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}
