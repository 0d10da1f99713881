//! Hosts on loopback addresses.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use k3sup_rs_executor::lab::{Request, call};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value as Json;

use super::{Hosts, Platform};
use crate::chaos::settings::Settings;
use crate::support::{Lab, shown, wait_for};

pub struct LabHosts {
    lab: Lab,
    program: PathBuf,
    occupied_port: Option<TcpListener>,
}

impl LabHosts {
    pub fn new(settings: &Settings) -> Self {
        let lab = Lab::new(settings.servers, settings.agents);
        Self { lab, program: settings.program.clone(), occupied_port: None }
    }

    fn run(&self, subcommand: &str, host: &str) {
        let mut command = self.lab.command_of(self.program.as_ref(), ["lab", subcommand, host]);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{}", shown(&output));
    }

    fn definition(&self, host: &str) -> Json {
        serde_json::from_slice(&fs::read(self.root(host).join("lab.json")).unwrap()).unwrap()
    }

    fn node_pid(&self, host: &str) -> Option<i32> {
        let file = self.root(host).join(format!("run/{}.pid", Platform::Lab.service(host)));
        fs::read_to_string(file).ok()?.split(' ').next()?.parse().ok()
    }
}

impl Hosts for LabHosts {
    fn inventory(&self) -> PathBuf {
        self.lab.inventory.clone()
    }

    fn program(&self) -> &Path {
        &self.program
    }

    fn root(&self, host: &str) -> PathBuf {
        self.lab.host_dir(host)
    }

    fn address(&self, host: &str) -> String {
        self.definition(host)["address"].as_str().unwrap().to_owned()
    }

    fn set_address(&mut self, host: &str, address: &str) {
        let mut definition = self.definition(host);
        definition["address"] = address.into();
        fs::write(self.root(host).join("lab.json"), definition.to_string()).unwrap();
    }

    fn switch_off(&mut self, host: &str) {
        self.run("kill", host);
    }

    fn switch_on(&mut self, host: &str) {
        self.run("start", host);
    }

    fn stop_node(&self, host: &str) {
        let request = Request::Stop { name: Platform::Lab.service(host) };
        call(&self.root(host), &request, Duration::from_secs(300)).unwrap();
    }

    fn signal_node(&self, host: &str, signal: Signal) {
        let pid = self.node_pid(host).and_then(Pid::from_raw).expect("a running node");
        kill_process(pid, signal).unwrap();
    }

    fn is_node_frozen(&self, host: &str) -> bool {
        let status = |pid| fs::read_to_string(format!("/proc/{pid}/status")).ok();
        self.node_pid(host).and_then(status).is_some_and(|status| status.contains("State:\tT"))
    }

    fn occupy_port(&mut self, host: &str, port: u16) {
        self.switch_off(host);
        let listen = || TcpListener::bind((self.address(host), port)).ok();
        self.occupied_port = Some(wait_for("the node to release its port", listen));
        self.switch_on(host);
    }

    fn release_port(&mut self, _host: &str) {
        self.occupied_port = None;
    }
}
