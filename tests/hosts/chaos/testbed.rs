//! A cluster under test, with its inventory and the record of what was done to it.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use k3sup_rs_core::yaml;
use k3sup_rs_k3s::host::store_tls_files;
use k3sup_rs_store::rpc::client::TlsFiles;
use serde_json::Value as Json;

use super::control_node::{ControlNode, Outcome};
use super::hosts::{Hosts, LabHosts, Machines, Platform, is_server};
use super::invariants::Backup;
use super::settings::Settings;
use crate::fleet::Fleet;
use crate::support::store::Store;

/// The number of commands whose output a failure prints.
const REPORTED_COMMANDS: usize = 8;

pub struct Testbed {
    pub hosts: Box<dyn Hosts>,
    pub platform: Platform,
    pub servers: Vec<String>,
    /// The servers, followed by the agents.
    pub nodes: Vec<String>,
    /// The working directory of commands.
    pub directory: PathBuf,
    /// The inventory, which is written before each command.
    pub inventory: Json,
    pub control: ControlNode,
    /// The keys that the store must have.
    pub acknowledged: BTreeSet<String>,
    /// The latest bundles, oldest first. Empty if the test makes none.
    pub backups: Vec<Backup>,
    pub timeout: Duration,
    /// The name of the run in the log, such as its seed.
    pub label: String,
    /// The steps so far, including the current one.
    pub steps: Vec<String>,
    /// The commands of the current step.
    pub transcript: Vec<Outcome>,
}

impl Testbed {
    /// Creates hosts and a healthy cluster on them.
    pub fn create(settings: &Settings, label: &str) -> Self {
        let hosts: Box<dyn Hosts> = match settings.platform {
            Platform::Lab => Box::new(LabHosts::new(settings)),
            _ => Box::new(Machines::boot(settings)),
        };
        let mut testbed = Self::new(settings, label, hosts);
        if settings.platform.has_pods() {
            // By default, a node takes no pods for five minutes after its disk was full.
            testbed.inventory["all"]["vars"]["config"]["kubelet-arg"] =
                ["eviction-pressure-transition-period=10s"].into();
        }
        testbed.ok("up");
        if settings.platform.has_pods() {
            testbed.start_application();
        }
        testbed.assert_invariants();
        testbed
    }

    pub fn new(settings: &Settings, label: &str, hosts: Box<dyn Hosts>) -> Self {
        let file = hosts.inventory();
        let document = yaml::parse_bytes("inventory", &fs::read(&file).unwrap()).unwrap();
        let mut testbed = Self {
            platform: settings.platform,
            servers: settings.server_names(),
            nodes: settings.node_names(),
            directory: file.parent().unwrap().to_owned(),
            inventory: document.root().to_json(),
            control: ControlNode::new(hosts.program()),
            acknowledged: BTreeSet::new(),
            backups: Vec::new(),
            timeout: settings.timeout,
            label: label.to_owned(),
            steps: Vec::new(),
            transcript: Vec::new(),
            hosts,
        };
        // `doctor` has to find the faults without further options.
        testbed.unset("doctor_image");
        testbed
    }

    /// Sets a variable for all hosts.
    pub fn set(&mut self, name: &str, value: impl Into<Json>) {
        self.inventory["all"]["vars"][name] = value.into();
    }

    pub fn unset(&mut self, name: &str) {
        self.inventory["all"]["vars"].as_object_mut().unwrap().remove(name);
    }

    /// Returns the inventory's hosts that have the same role as `host`.
    pub fn group_of(&mut self, host: &str) -> &mut Json {
        let group = if is_server(host) { "servers" } else { "agents" };
        &mut self.inventory["all"]["children"][group]["hosts"]
    }

    pub fn set_for(&mut self, host: &str, name: &str, value: impl Into<Json>) {
        self.group_of(host)[host][name] = value.into();
    }

    /// Gives a host the common `config`, with one key changed.
    pub fn configure(&mut self, host: &str, key: &str, value: impl Into<Json>) {
        let mut config = self.inventory["all"]["vars"]["config"].clone();
        config[key] = value.into();
        self.set_for(host, "config", config);
    }

    /// Returns a word that differs in every step.
    pub fn unique_name(&self) -> String {
        format!("step{}", self.steps.len())
    }

    /// Returns an address of the hosts' subnet that no host has. A host that moves there twice is
    /// back at its first address.
    pub fn spare_address(&self, host: &str) -> String {
        let address = self.hosts.address(host);
        let (subnet, last) = address.rsplit_once('.').unwrap();
        format!("{subnet}.{}", (last.parse::<u8>().unwrap() + 100) % 200)
    }

    /// Returns the location of a host's file, whose `path` is relative to the host's root and
    /// [expanded](Platform::expand).
    pub fn path(&self, host: &str, path: &str) -> PathBuf {
        self.hosts.root(host).join(self.platform.expand(path))
    }

    pub fn fleet(&self) -> &Fleet {
        self.hosts.fleet().expect("machines, not a lab")
    }

    /// Runs a script as root on a machine, and asserts that it succeeds.
    #[track_caller]
    pub fn shell(&self, host: &str, script: &str) {
        self.fleet().on(host, script);
    }

    /// Returns whether a script succeeds on a machine.
    pub fn succeeds(&self, host: &str, script: &str) -> bool {
        self.fleet().network.on(self.fleet().machine(host), script).status.success()
    }

    /// Returns a server's admin credentials, so that checks do not depend on the control node.
    pub fn credentials(&self, server: &str) -> TlsFiles {
        let file = |name| self.path(server, "DATA/server/tls").join(name);
        let is_k3s = self.platform == Platform::K3s;
        let ca = file(if is_k3s { "server-ca.crt" } else { "server-ca-bundle.crt" });
        TlsFiles { ca, cert: file("client-admin.crt"), key: file("client-admin.key") }
    }

    /// Returns a client of one server, or of a lab agent's proxy.
    pub fn store(&self, host: &str) -> Store {
        let credentials = match self.platform {
            Platform::K3s => store_tls_files(self.path(host, "DATA").to_str().unwrap()),
            _ => self.credentials(if is_server(host) { host } else { &self.servers[0] }),
        };
        Store::with(&[format!("https://{}:2379", self.hosts.address(host))], &credentials)
    }

    /// Repeats `attempt` until it succeeds. After the timeout, fails with its last error.
    #[track_caller]
    pub fn eventually<T>(&mut self, mut attempt: impl FnMut(&mut Self) -> Result<T, String>) -> T {
        let started_at = Instant::now();
        loop {
            let is_last = started_at.elapsed() > self.timeout;
            match attempt(self) {
                Ok(value) => return value,
                Err(error) => assert!(!is_last, "[{}] {error}", self.label),
            }
            let pause = started_at.elapsed() / 4;
            std::thread::sleep(pause.clamp(Duration::from_millis(300), Duration::from_secs(10)));
            self.hosts.finish_reboots();
        }
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        // Of a command that was repeated, only the last result matters.
        let repeats = self.transcript.chunk_by(|a, b| (&a.line, a.code) == (&b.line, b.code));
        let commands: Vec<_> = repeats.filter_map(<[_]>::last).map(Outcome::to_string).collect();
        eprintln!(
            "[{}] FAILED in step {}: {}\n{}\nTo repeat the steps, add: --replay '{}'",
            self.label,
            self.steps.len(),
            self.steps.last().map_or("setup", String::as_str),
            commands[commands.len().saturating_sub(REPORTED_COMMANDS)..].join("\n"),
            self.steps.join(", ")
        );
    }
}
