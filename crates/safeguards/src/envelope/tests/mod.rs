//! Tests of the envelope, with inventories in files and hosts in memory.

mod catalog;
mod disruptions;
mod failed_reads;
mod host_settings;
mod identity;
mod operations;
mod reference_page;
mod review;
mod secrets;
mod transactions;
mod volumes;

use std::cell::Cell;
use std::path::PathBuf;
use std::sync::Arc;

use k3sup_rs_core::error::ExitCode;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::vault::Vault;
use k3sup_rs_inventory::{ExtraVars, InventoryRequest};
use k3sup_rs_protocol::layout::{Distribution, Role};
use k3sup_rs_runner::control::ControlMachine;
use k3sup_rs_runner::event::{Event, Status};
use k3sup_rs_runner::{Library, Options, reach};

use super::*;
use crate::distribution::BUILT_INS;
use crate::fake::{FakeConnector, FakeWorld};
use crate::tests::block_on;

const DISTRIBUTIONS: [Distribution; 2] = [Distribution::Embedded, Distribution::K3s];

/// The file with the settings under test.
const SITE: &str = "group_vars/all/site.yaml";

/// A user's terminal.
#[derive(Default)]
struct Screen {
    plan: Vec<String>,
    warnings: Vec<String>,
    /// The answer to every question; `None` if there is no terminal.
    answer: Option<&'static str>,
}

impl EventSink for Screen {
    fn event(&mut self, event: &Event) {
        if let Event::Warning { message } | Event::Safety { message, .. } = event {
            self.warnings.push(message.clone());
        }
        if let Event::Result(result) = event
            && (result.status == Status::Failed || result.task.starts_with("Warn about"))
        {
            self.warnings.push(format!("{}: {:?}", result.task, result.message));
        }
    }

    fn plan(&mut self, plan: &ChangePlan) {
        self.plan = plan.lines();
    }

    fn ask(&mut self, _: &str, _: bool) -> Option<String> {
        self.answer.map(str::to_owned)
    }
}

/// Counts the snapshots.
impl SafetySnapshot for Cell<u32> {
    fn save(&self) -> LocalBoxFuture<'_, Result<(), Failure>> {
        self.set(self.get() + 1);
        Box::pin(async { Ok(()) })
    }
}

/// A project directory, and the hosts of its inventory. A host's first letter is that of its group.
struct Project {
    dir: tempfile::TempDir,
    connector: FakeConnector,
    options: Options,
    extra: ExtraVars,
    accepted_risks: BTreeSet<Risk>,
    assume_yes: bool,
    keeps_changes: bool,
    from_cluster: Option<&'static str>,
    screen: Screen,
    snapshots: Cell<u32>,
}

impl Project {
    /// Writes the inventory of `hosts`, which are empty. So are the spare machines `s8` and `s9`.
    fn new(distribution: Distribution, hosts: &[&str]) -> Self {
        let role = |name: &str| match &name[..1] {
            "s" => Role::Server,
            "a" => Role::Agent,
            _ => Role::LoadBalancer,
        };
        let machines: Vec<_> =
            hosts.iter().chain(&["s8", "s9"]).map(|it| (*it, role(it))).collect();
        let project = Self::on(FakeWorld { distribution, ..FakeWorld::new(&machines) });
        project.write("k3s", "v1.35.6+k3s1");
        let mut text = "all:\n  vars:\n    cluster_name: prod\n".to_owned();
        if distribution == Distribution::K3s {
            text += "    distribution: k3s\n    k3s_binary: '{{ inventory_dir }}/k3s'\n";
        }
        for group in ["servers", "agents", "loadbalancers"] {
            text.extend([group, ":\n  hosts:\n"]);
            text.extend(
                hosts.iter().filter(|it| it[..1] == group[..1]).flat_map(|it| ["    ", it, ":\n"]),
            );
        }
        project.write("inventory.yaml", &text);
        project
    }

    fn on(world: FakeWorld) -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            connector: FakeConnector(Arc::new(Mutex::new(world))),
            options: Options::default(),
            extra: ExtraVars::new(),
            accepted_risks: BTreeSet::new(),
            assume_yes: false,
            keeps_changes: false,
            from_cluster: None,
            screen: Screen::default(),
            snapshots: Cell::new(0),
        }
    }

    fn running(distribution: Distribution, hosts: &[&str], site: &str) -> Self {
        let mut project = Self::new(distribution, hosts);
        project.write(SITE, site);
        project.up().unwrap();
        project
    }

    /// Returns a copy of the hosts, with a copy of the files in another directory.
    fn fork(&self) -> Self {
        let copy = Self::on(self.world().clone());
        for name in ["inventory.yaml", "k3s", SITE] {
            copy.write(name, &std::fs::read_to_string(self.path(name)).unwrap());
        }
        copy
    }

    fn world(&self) -> parking_lot::MutexGuard<'_, FakeWorld> {
        self.connector.0.lock()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        std::fs::write(self.path(name), text).unwrap();
    }

    #[track_caller]
    fn edit(&self, name: &str, from: &str, to: &str) {
        let text = std::fs::read_to_string(self.path(name)).unwrap();
        assert!(text.contains(from), "{text}");
        self.write(name, &text.replace(from, to));
    }

    /// Leaves the hosts as a release without records would have.
    fn delete_records(&self) {
        let names = ["k3sup-identity.json", "k3sup-history.json", "k3sup-digest-key.json"];
        for host in self.world().hosts.values_mut() {
            host.files.retain(|path, _| !names.iter().any(|name| path.ends_with(name)));
        }
    }

    /// Returns the text of the record `name` on `host`.
    fn record(&self, host: &str, name: &str) -> Option<String> {
        let world = self.world();
        let path = format!("{}/k3sup-{name}.json", world.layout(host).config_dir);
        String::from_utf8(world.hosts[host].files.get(&path)?.content.as_ref()?.to_vec()).ok()
    }

    fn inventory(&self) -> Result<Inventory, Failure> {
        let request = InventoryRequest {
            sources: vec![self.path("inventory.yaml").display().to_string()],
            extra: self.extra.clone(),
            outside: Some(Arc::new(ControlMachine::new(Vault::default(), self.dir.path()))),
            ..InventoryRequest::default()
        };
        Inventory::read(request).map_err(|errors| {
            Failure::new(ExitCode::BadInput, k3sup_rs_core::yaml::report(&errors))
        })
    }

    fn envelope(&self, spec: &'static OperationSpec) -> Result<Envelope, Failure> {
        let mut envelope =
            Envelope::new(spec, rand::random::<u64>().to_string(), self.inventory()?);
        if spec.command == OperationSpec::REBOOT.command {
            envelope.command_line += " --all";
        }
        envelope.accepted_risks.clone_from(&self.accepted_risks);
        envelope.assume_yes = self.assume_yes;
        envelope.keeps_changes = self.keeps_changes;
        envelope.from_cluster = self.from_cluster.map(str::to_owned);
        Ok(envelope)
    }

    fn job<'a>(&'a self, envelope: &Envelope, playbook: &'a str) -> Job<'a> {
        // A supervisor needs no token, from which each run would derive a key.
        let token = if playbook.is_empty() { "" } else { "0123456789abcdef" };
        Job {
            playbook,
            library: Library::new(&BUILT_INS, None, self.dir.path()),
            fleet: reach::fleet(&envelope.inventory, Secret::new(token)),
            options: self.options.clone(),
            connector: &self.connector,
            id: rand::random::<u64>().to_string(),
            stamp: "1".to_owned(),
            journal: None,
            interrupted: Arc::default(),
        }
    }

    fn up(&mut self) -> Result<RunSummary, Failure> {
        self.try_up().inspect(|it| assert!(it.failed.is_empty(), "{:?}", self.screen.warnings))
    }

    fn try_up(&mut self) -> Result<RunSummary, Failure> {
        let mut screen = Screen { answer: self.screen.answer, ..Screen::default() };
        let (envelope, phases) = (self.envelope(OperationSpec::UP)?, OperationSpec::UP.phases());
        let owner = Some(Participation::Owner(&envelope, &self.snapshots));
        let result =
            block_on(execute(self.job(&envelope, "site.yml"), owner, &phases, None, &mut screen));
        self.screen = screen;
        result
    }

    /// Runs `command` in the envelope of `spec`.
    fn supervise(
        &mut self,
        spec: &'static OperationSpec,
        command: impl AsyncFnOnce(&Self, &Envelope, &dyn Supervisor) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (envelope, mut screen) = (self.envelope(spec)?, Screen::default());
        let command =
            async |supervisor: &dyn Supervisor| command(self, &envelope, supervisor).await;
        let result = block_on(supervise(
            self.job(&envelope, ""),
            &envelope,
            &self.snapshots,
            &mut screen,
            command,
        ));
        self.screen = screen;
        result
    }

    /// Runs the steps of the envelope of `spec` that precede the command.
    fn admit(&mut self, spec: &'static OperationSpec) -> Result<(), Failure> {
        self.supervise(spec, async |_, _, _| Ok(()))
    }

    /// Asserts that `up` is refused without any change, for a reason that contains `expected`.
    #[track_caller]
    fn assert_refused(&mut self, expected: &str) {
        let changes = self.world().changes;
        let failure = self.up().expect_err(expected);
        assert!(
            failure.code == ExitCode::Refused && failure.message.contains(expected),
            "{failure:?}"
        );
        assert_eq!(self.world().changes, changes);
    }

    fn has_warning(&self, expected: &str) -> bool {
        self.screen.warnings.iter().any(|warning| warning.contains(expected))
    }
}
