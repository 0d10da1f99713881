//! Chooses steps. They depend only on the seed and the settings, never on the cluster's responses.

use super::faults::{self, Fault};
use super::hosts::Platform;
use super::operations::{self, Operation};
use super::settings::Settings;
use super::step::{ControlSwitch, Step};
use crate::support::seed::Random;

/// The hosts to which a fault or an operation applies.
#[derive(Clone, Copy)]
pub enum Target {
    /// The cluster as a whole.
    Cluster,
    /// A cluster with several servers, as a whole.
    RedundantCluster,
    Node,
    /// Any node but the only server.
    RedundantNode,
    Server,
    /// One of several servers.
    RedundantServer,
    Agent,
}

impl Target {
    pub fn is_a_host(self) -> bool {
        !matches!(self, Self::Cluster | Self::RedundantCluster)
    }

    /// Returns the hosts to choose from. An empty name stands for the cluster.
    fn candidates(self, settings: &Settings) -> Vec<String> {
        match (self, settings.servers) {
            (Self::RedundantCluster | Self::RedundantServer, 1) => Vec::new(),
            (Self::RedundantNode, 1) | (Self::Agent, _) => settings.agent_names(),
            (Self::Cluster | Self::RedundantCluster, _) => vec![String::new()],
            (Self::Node | Self::RedundantNode, _) => settings.node_names(),
            (Self::Server | Self::RedundantServer, _) => settings.server_names(),
        }
    }
}

/// An endless sequence of steps.
pub struct Generator<'a> {
    settings: &'a Settings,
    random: Random,
}

impl<'a> Generator<'a> {
    pub fn new(settings: &'a Settings, seed: u64) -> Self {
        Self { settings, random: Random::of(seed) }
    }

    /// Returns one step for each of the faults that is selected and fits the cluster.
    pub fn table(&mut self, faults: impl IntoIterator<Item = &'static Fault>) -> Vec<Step> {
        let step = |fault: &'static Fault| {
            let host = self.host_for(fault.name, fault.target)?;
            Some(Step { fault: Some((fault, host)), ..Step::default() })
        };
        faults.into_iter().filter_map(step).collect()
    }

    fn chance(&mut self, percent: u64) -> bool {
        self.random.below(100) < percent
    }

    fn choose<T>(&mut self, items: Vec<T>) -> Option<T> {
        let index = self.random.below(items.len() as u64);
        items.into_iter().nth(usize::try_from(index).unwrap())
    }

    fn host_for(&mut self, kind: &str, target: Target) -> Option<String> {
        self.choose(target.candidates(self.settings)).filter(|_| self.settings.selects(kind))
    }

    fn fault(&mut self) -> Option<(&'static Fault, String)> {
        let steps = self.table(faults::available_on(self.settings.platform));
        self.choose(steps)?.fault
    }

    fn operation(&mut self, is_healthy: bool) -> Option<(&'static Operation, String)> {
        let candidates = operations::available_on(self.settings.platform)
            .filter(|operation| is_healthy || !operation.needs_health)
            .filter_map(|it| Some((it, self.host_for(it.name, it.target)?)))
            .collect();
        self.choose(candidates)
    }
}

impl Iterator for Generator<'_> {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        let mut step = Step::default();
        if self.chance(45) {
            step.fault = self.fault();
        }
        if step.fault.is_none() || self.chance(35) {
            step.operation = self.operation(step.fault.is_none());
        }
        if step.operation.is_none() {
            step.fault =
                Some(step.fault.or_else(|| self.fault()).expect("a kind that fits the cluster"));
        } else if self.chance(35) {
            // Commands print between a few lines and several dozen.
            let limit = if self.chance(50) { 6 } else { 24 };
            step.kill_after = self.choose((1..=limit).collect());
        }
        if self.chance(20) {
            step.switch = self.choose(vec![ControlSwitch::New, ControlSwitch::Stale]);
        }
        Some(step)
    }
}

#[test]
#[ignore = "part of the generator: run `cargo xtask test`"]
fn a_seed_yields_every_kind_in_steps_that_can_be_replayed() {
    let settings = Settings::new(Platform::Pods);
    let text = |steps: Vec<Step>| steps.iter().map(Step::to_string).collect::<Vec<_>>().join(",");
    let generate = |seed| text(Generator::new(&settings, seed).take(1500).collect());
    let steps = generate(1);
    assert_eq!(steps, generate(1));
    assert_ne!(steps, generate(2));
    assert_eq!(text(Step::parse_list(&steps)), steps);
    let faults = faults::available_on(Platform::Pods).map(|fault| fault.name);
    for name in faults.chain(operations::available_on(Platform::Pods).map(|it| it.name)) {
        assert!(steps.split([' ', ',', '@']).any(|word| word == name), "{name} is never chosen");
    }
}
