//! Collects the records and the other evidence of identity from the hosts of a run.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_cluster::addresses::NodeAddresses;
use k3sup_rs_distribution::settings::configured_address;
use k3sup_rs_protocol::layout::{Distribution, Layout, Role};
use k3sup_rs_protocol::{Read, ReadResult};
use k3sup_rs_runner::hosts::host::HostRun;

use super::applied::DigestKey;
use super::history::History;
use super::identity::{Evidence, HostEvidence, UnobservedHost};
use super::records::{HostRecords, exists, path_read};
use super::unfinished;
use crate::phases::addresses::addresses_of;
use crate::token::configured_token;
use crate::{NodeLocation, Run};

/// Returns the reads that an envelope adds to the first observation of a host.
pub(crate) fn reads(host: &HostRun, location: &NodeLocation) -> Vec<Read> {
    let units = unit_files(host).into_iter().map(|(_, path)| path_read(path));
    HostRecords::reads(host)
        .into_iter()
        .chain(units)
        .chain(unfinished::reads(host, location))
        .collect()
}

fn unit_files(host: &HostRun) -> Vec<(Role, String)> {
    let unit =
        |role| Some((role, Layout::on_host(host.distribution, role, host.facts()?).unit_file));
    [Role::Server, Role::Agent].into_iter().filter_map(unit).collect()
}

/// How much of the hosts [`observe`] reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    /// Only files, so that a node that hangs causes no delay.
    Files,
    /// Also the data and the view of each node.
    Nodes,
}

/// Reads the hosts afresh. Unlike a playbook's observation, this validates no setting.
pub(super) async fn observe(run: &mut Run<'_>, depth: Depth) {
    let is_first = run.cluster.locations.is_empty();
    if is_first {
        run.read_all(vec![vec![Read::Facts]; run.hosts.len()]).await;
        run.hosts.iter_mut().for_each(HostRun::locate_run_files);
        run.cluster.locate_nodes(&run.context.engine, &run.fleet, &run.hosts);
    }
    let mut all_reads = Vec::new();
    for host in &mut run.hosts {
        let mut host_reads = Vec::new();
        if let Some(location) = run.cluster.locations.get(host.name()) {
            host_reads = [reads(host, location), host.run_files.reads()].concat();
            if host.fleet.role != Some(Role::LoadBalancer) {
                host_reads.push(location.config_read());
                if depth == Depth::Nodes {
                    host_reads.extend(location.state_reads());
                    host_reads.extend(crate::token::reads(&location.layout));
                }
            }
        }
        host.invalidate_reads(&host_reads);
        all_reads.push(host_reads);
    }
    run.read_all(all_reads).await;
    if is_first {
        let tasks = run.hosts.iter_mut().map(|host| host.read_run_files(&run.context));
        run.context.for_all_hosts(tasks).await;
    }
}

/// The records of the reachable hosts.
#[derive(Clone, Debug, Default)]
pub(super) struct Observation {
    pub(super) records: BTreeMap<String, HostRecords>,
    /// The hosts that have a node.
    pub(super) installed: BTreeSet<String>,
    /// The name that each host's node should have.
    pub(super) node_names: BTreeMap<String, String>,
}

impl Observation {
    /// Parses what has been read from the hosts of `run`.
    pub(super) fn of(run: &Run<'_>) -> Self {
        let is_observed =
            |host: &&HostRun| !host.is_out && run.cluster.locations.contains_key(host.name());
        let hosts = run.hosts.iter().filter(is_observed);
        let records = hosts.map(|host| (host.name().to_owned(), HostRecords::of(host))).collect();
        let observation = Self { records, ..Self::default() };
        let hosts = observation.evidence(run).hosts;
        let installed =
            hosts.iter().filter(|it| !it.is_empty()).map(|it| it.node.host.clone()).collect();
        let node_names = hosts.into_iter().map(|host| (host.node.host, host.node.node)).collect();
        Self { installed, node_names, ..observation }
    }

    /// Returns the newest copy of the history, and the key of its digests.
    pub(super) fn history(&self) -> (History, Option<DigestKey>) {
        let copies = self.installed.iter().filter_map(|name| {
            let records = self.records.get(name)?;
            Some((records.history.as_ref()?, &records.digest_key))
        });
        let newest = copies.max_by_key(|(history, key)| (history.serial, key.is_some()));
        newest.map_or_default(|(history, key)| (history.clone(), key.clone()))
    }

    pub(super) fn evidence<'a>(&'a self, run: &'a Run<'_>) -> Evidence<'a> {
        let nodes =
            run.fleet.hosts.iter().filter(|it| matches!(it.role, Some(Role::Server | Role::Agent)));
        let unobserved = nodes.filter(|host| !self.records.contains_key(&host.name));
        let unobserved = unobserved.map(|host| UnobservedHost {
            name: host.name.clone(),
            address: configured_address(&run.context.engine, &host.name, &host.vars),
            is_server: host.role == Some(Role::Server),
        });
        Evidence {
            cluster_name: Some(&run.fleet.cluster_name),
            hosts: run.hosts.iter().filter_map(|host| self.host_evidence(run, host)).collect(),
            unobserved: unobserved.collect(),
            members_have_node_names: run.fleet.distribution == Distribution::Embedded,
        }
    }

    fn host_evidence<'a>(&'a self, run: &Run<'_>, host: &'a HostRun) -> Option<HostEvidence<'a>> {
        let (records, role) = (self.records.get(host.name())?, host.fleet.role?);
        let location = run.cluster.locations.get(host.name())?;
        let node = addresses_of(run, host).unwrap_or_else(|| {
            let mut node = NodeAddresses::default();
            host.name().clone_into(&mut node.host);
            run.cluster.node_name(host.name()).clone_into(&mut node.node);
            // A server whose configuration cannot be read must not look like a stranger to its own member.
            if let Some(ReadResult::Disk(Some(disk))) = host.host_state.peek(&location.disk_read())
            {
                node.member = crate::address::member_name(disk);
            }
            node
        });
        let units = unit_files(host).into_iter().filter(|(_, path)| exists(host, path.clone()));
        let ca_hash = match host.host_state.peek(&location.disk_read()) {
            Some(ReadResult::Disk(Some(disk))) => disk.ca_hash.clone(),
            _ => configured_token(run, host).and_then(|token| token.ca_hash),
        };
        let is_node = role != Role::LoadBalancer;
        let mut evidence = HostEvidence {
            role,
            node,
            installed_role: units.map(|(role, _)| role).max_by_key(|it| *it == role),
            record: None,
            other_distribution: records.other_distribution.as_ref().filter(|_| is_node),
            ca_hash,
            view: run.cluster.view(host).filter(|_| is_node),
        };
        // A record says nothing once its node is gone.
        let of_node = records.node.as_ref().filter(|_| !evidence.is_empty());
        let of_balancer = records.balancer.as_ref();
        evidence.record = if is_node { of_node.or(of_balancer) } else { of_balancer.or(of_node) };
        Some(evidence)
    }
}
