//! Determines which K3s version each host runs and which it should get. A running node keeps its
//! version unless the inventory pins another, and a new node gets the version of the others.
//! Decisions are based on what the hosts report.

use k3sup_rs_cluster::rolling::skew;
use k3sup_rs_cluster::rolling::skew::{NodeVersion, SkewDatastore, Version, is_newer};
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_distribution::{NodeReads as _, RunHost, RunState};
use k3sup_rs_protocol::layout::{Layout, Role};
use k3sup_rs_protocol::view::{Datastore, DiskView, NodeView};
use k3sup_rs_protocol::{CommandSpec, Read, ReadResult};
use k3sup_rs_template::Var;
use serde_json::Value as Json;

use super::source::{K3sSourceResolver, PinnedK3s};
use super::{K3sHostSettings, ReleasePlanner};
use crate::K3sReads;

/// The timeout for `k3s --version`, in milliseconds.
const VERSION_TIMEOUT_MS: u64 = 30_000;

/// The action to take on a host's K3s.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum VersionChoice {
    /// Keep the installed version.
    Keep(Option<String>),
    /// Install the file that the inventory specifies.
    File(Option<String>),
    /// Install this release.
    Release(String),
}

impl VersionChoice {
    /// Returns the version that the host ends up with.
    pub(super) fn version(&self) -> Option<&str> {
        match self {
            Self::Keep(version) | Self::File(version) => version.as_deref(),
            Self::Release(version) => Some(version),
        }
    }
}

/// The K3s versions that a host and its cluster report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ObservedVersions {
    /// The version of the installed binary.
    program: Option<String>,
    /// The node's version according to the cluster.
    node: Option<String>,
    /// Whether the host belongs to a cluster, as a node or through its data.
    is_member: bool,
}

impl ObservedVersions {
    /// Returns the version that a cluster member runs, or ran last.
    fn current(&self) -> Option<&str> {
        self.program.as_deref().or(self.node.as_deref()).filter(|_| self.is_member)
    }

    /// Chooses the action for this host. `servers_version` is the oldest version that the servers
    /// run. Returns `None` if nothing determines the version.
    fn choose(&self, pinned: PinnedK3s, servers_version: Option<&str>) -> Option<VersionChoice> {
        let target_version = match pinned {
            // A file is compared by content, because a custom build may keep the same version
            // string.
            PinnedK3s::File(version) => return Some(VersionChoice::File(version)),
            PinnedK3s::Release(version) => version,
            PinnedK3s::Nothing => self.current().or(servers_version)?.to_owned(),
        };
        let is_installed = self.program.as_ref() == Some(&target_version);
        Some(if is_installed {
            VersionChoice::Keep(Some(target_version))
        } else {
            VersionChoice::Release(target_version)
        })
    }
}

/// Returns the read that queries the version of the binary that `layout` names.
fn version_read(layout: &Layout) -> Read {
    let argv = vec![layout.binary.clone(), "--version".to_owned()];
    Read::Command(CommandSpec { argv, timeout_ms: VERSION_TIMEOUT_MS, ..CommandSpec::default() })
}

/// Returns the reads of the binary's metadata and first bytes, which cost less than running it.
fn binary_reads(layout: &Layout) -> [Read; 2] {
    let path = || layout.binary.clone();
    [
        Read::Path { path: path(), follow: true, hash: false },
        Read::FilePart { path: path(), offset: 0, bytes_max: 4 },
    ]
}

/// Returns the cluster's datastore type, and each node's current version and the version that `up`
/// would install. Changes nothing (the resolver is in check mode) and enforces no version rules.
///
/// # Errors
/// Returns an error if the settings are invalid or no K3s binary is available.
pub async fn planned_versions(
    run: &mut dyn RunState,
) -> Result<(SkewDatastore, Vec<NodeVersion>), Failure> {
    let mut planner = ReleasePlanner::new(run);
    let hosts = planner.k3s_hosts()?;
    let external = planner.uses_external_datastore(&hosts);
    let choices = planner.choose_k3s(&hosts, &mut K3sSourceResolver::new(true)).await?;
    Ok((planner.k3s_store(external), planner.node_versions(&hosts, &choices)))
}

fn node_reads(host: RunHost<'_>) -> Option<K3sReads<'_>> {
    Some(K3sReads { layout: host.layout?, node: host.k3s? })
}

impl ReleasePlanner<'_> {
    /// Chooses the K3s action for each of `hosts`.
    pub(super) async fn choose_k3s(
        &mut self,
        hosts: &[K3sHostSettings],
        sources: &mut K3sSourceResolver,
    ) -> Result<Vec<VersionChoice>, Failure> {
        self.read_versions().await;
        let observed: Vec<ObservedVersions> =
            hosts.iter().map(|host| self.observed_versions(&host.name)).collect();
        let servers = hosts.iter().zip(&observed).filter(|(host, _)| host.role == Role::Server);
        // During a partial upgrade, a new node gets the oldest version, which is compatible with
        // all servers.
        let servers_version = servers
            .filter_map(|(_, observed)| observed.current())
            .min_by_key(|text| Version::parse(text));
        let mut choices = Vec::new();
        for (host, observed) in hosts.iter().zip(&observed) {
            if self.run.host(&host.name).is_some_and(|host| host.is_read_only) {
                choices.push(VersionChoice::Keep(observed.current().map(str::to_owned)));
                continue;
            }
            if observed.is_member && observed.program.is_some() && self.keeps_k3s(&host.name) {
                choices.push(VersionChoice::Keep(observed.program.clone()));
                continue;
            }
            let pinned = sources.pinned(&host.source_settings, &host.architecture)?;
            let choice = match observed.choose(pinned, servers_version) {
                Some(choice) => choice,
                None if self.has_k3s_data() => return Err(unknown_version_failure()),
                None => {
                    VersionChoice::Release(sources.channel_version(&host.source_settings).await?)
                }
            };
            choices.push(choice);
        }
        Ok(choices)
    }

    /// Returns whether the host `name` keeps its K3s whatever the inventory names. `replace` and
    /// `remove` set `k3sup_joining_hosts` to the hosts that join, which are the only ones to get a K3s.
    fn keeps_k3s(&self, name: &str) -> bool {
        match self.run.extra_var("k3sup_joining_hosts") {
            Some(Var::Plain(Json::Array(joining))) => !joining.iter().any(|host| host == name),
            _ => false,
        }
    }

    /// Checks that the version changes are allowed, and warns about downgrades.
    ///
    /// # Errors
    /// Returns an error, before anything is changed, if a version change is not allowed.
    pub(super) fn check_k3s_version_changes(
        &self,
        hosts: &[K3sHostSettings],
        choices: &[VersionChoice],
        external: bool,
    ) -> Result<(), Failure> {
        // A run that may proceed on fenced servers (those blocked by an unfinished restore) is part
        // of a larger operation. A restore checked its versions before the cluster was stopped.
        if self.run.is_past_fence() {
            return Ok(());
        }
        let versions = self.node_versions(hosts, choices);
        if let Err(finding) = skew::check_version_skew(self.k3s_store(external), &versions) {
            return self.run.refuse_run(finding);
        }
        for node in &versions {
            if let (Some(current), Some(target)) = (&node.now, &node.to)
                && is_newer(current, target)
            {
                self.run.warn(format!(
                    "{}: K3s is downgraded from {current} to {target}, as the inventory \
                         specifies",
                    node.node
                ));
            }
        }
        Ok(())
    }

    /// Returns all known nodes with their current and target versions.
    fn node_versions(
        &self,
        hosts: &[K3sHostSettings],
        choices: &[VersionChoice],
    ) -> Vec<NodeVersion> {
        let chosen = hosts.iter().zip(choices).map(|(host, choice)| NodeVersion {
            node: host.name.clone(),
            is_server: host.role == Role::Server,
            now: self.observed_versions(&host.name).current().map(str::to_owned),
            to: choice.version().map(str::to_owned),
        });
        let nodes = self.run.cluster_view().map_or_default(|view| view.nodes.as_slice());
        let is_outside_run =
            |name: &str| !hosts.iter().any(|host| self.node_name(&host.name) == name);
        let others = nodes.iter().filter(|node| node.ready && is_outside_run(&node.name));
        let others = others.map(|node| NodeVersion {
            node: node.name.clone(),
            is_server: node.roles.iter().any(|role| role == "control-plane" || role == "etcd"),
            now: Some(node.version.clone()),
            to: None,
        });
        chosen.chain(others).collect()
    }

    /// Reads node versions from the cluster, and queries a host's binary if the cluster reports
    /// none.
    async fn read_versions(&mut self) {
        let state_reads = |host: RunHost<'_>| {
            let Some(reads) = node_reads(host) else { return Vec::new() };
            [[reads.disk(), reads.cluster()], binary_reads(reads.layout)].concat()
        };
        let reads = self.run.hosts().into_iter().map(state_reads).collect();
        self.run.read_hosts(reads).await;
        let version_reads = |host: RunHost<'_>| {
            let layout = host.layout.filter(|_| self.running_version(host.name).is_none());
            layout.map(version_read).into_iter().collect()
        };
        let reads = self.run.hosts().into_iter().map(version_reads).collect();
        self.run.read_hosts(reads).await;
    }

    /// Returns the name of the node on `host`.
    fn node_name<'n>(&'n self, host: &'n str) -> &'n str {
        self.run.host(host).and_then(|host| host.k3s).map_or(host, |node| node.name.as_str())
    }

    /// Returns the node of the host `name`. An adopted node may have another name than its host.
    fn node_for_host(&self, name: &str) -> Option<&NodeView> {
        let node_name = self.node_name(name);
        self.run.cluster_view()?.nodes.iter().find(|node| node.name == node_name)
    }

    /// Returns the version of the node on the host `name` if it is ready, which proves that this
    /// binary is running.
    fn running_version(&self, name: &str) -> Option<&str> {
        let (node, reads) = (self.node_for_host(name)?, node_reads(self.run.host(name)?)?);
        // A node stays Ready for a while after it has stopped, or has lost its binary.
        let is_intact = |read: &Read| match self.run.observed(name, read) {
            Some(ReadResult::Cluster(view)) => view.is_some(),
            Some(ReadResult::Path(Some(binary))) => binary.mode & 0o100 != 0,
            Some(ReadResult::File(Some(it))) => it.starts_with(b"\x7fELF") || it.starts_with(b"#!"),
            // Only a run that installs K3s reads the binary.
            other => other.is_none(),
        };
        if !is_intact(&reads.cluster()) || !binary_reads(reads.layout).iter().all(is_intact) {
            return None;
        }
        Some(node.version.as_str()).filter(|version| node.ready && !version.is_empty())
    }

    /// Returns the version that the cluster member on the host `name` runs, or ran last.
    pub(super) fn current_k3s(&self, name: &str) -> Option<String> {
        self.observed_versions(name).current().map(str::to_owned)
    }

    fn observed_versions(&self, name: &str) -> ObservedVersions {
        let Some(host) = self.run.host(name) else {
            return ObservedVersions::default();
        };
        let observed =
            host.layout.and_then(|layout| self.run.observed(name, &version_read(layout)));
        let binary_version = match observed {
            Some(ReadResult::Output(output)) => {
                k3sup_rs_core::version::k3s_binary_version(&output.stdout)
            }
            _ => None,
        };
        let node = self.node_for_host(name);
        ObservedVersions {
            program: self.running_version(name).map(str::to_owned).or(binary_version),
            node: node.map(|node| node.version.clone()).filter(|version| !version.is_empty()),
            // An agent has no data that shows its membership, and no server can confirm it while
            // all are down.
            is_member: node.is_some()
                || self.k3s_disk(host).is_some_and(|disk| !disk.removed)
                || (host.role == Some(Role::Agent) && self.run.cluster_view().is_none()),
        }
    }

    fn k3s_disk(&self, host: RunHost<'_>) -> Option<&DiskView> {
        match self.run.observed(host.name, &node_reads(host)?.disk()) {
            Some(ReadResult::Disk(disk)) => disk.as_ref(),
            _ => None,
        }
    }

    fn has_k3s_data(&self) -> bool {
        self.run.hosts().into_iter().any(|host| self.k3s_disk(host).is_some())
    }

    /// Returns the type of the cluster's datastore.
    fn k3s_store(&self, external: bool) -> SkewDatastore {
        let mut disks =
            self.run.hosts().into_iter().filter_map(|host| self.k3s_disk(host)).peekable();
        let is_non_etcd =
            disks.peek().is_some() && disks.all(|disk| disk.datastore != Datastore::Etcd);
        if external || is_non_etcd { SkewDatastore::Other } else { SkewDatastore::Etcd }
    }
}

/// Builds the error for servers that have data but no detectable K3s version.
fn unknown_version_failure() -> Failure {
    let message =
        "the servers have cluster data, but no K3s binary remains from which to read its version";
    let remedy =
        Remedy::manual("set `k3s_version` in the inventory to the version that the cluster ran");
    Problem::new(message, remedy.then_again()).nothing_changed().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_nodes_keep_their_version_and_new_nodes_match() {
        let observed = |program: &str, node: &str| {
            let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
            ObservedVersions {
                program: text(program),
                node: text(node),
                is_member: !node.is_empty(),
            }
        };
        let stays = |version: &str| Some(VersionChoice::Keep(Some(version.to_owned())));
        let comes = |version: &str| Some(VersionChoice::Release(version.to_owned()));
        let pinned = |version: &str| PinnedK3s::Release(version.to_owned());
        for (observed, pinned, expected) in [
            (observed("v1.34.1+k3s1", "v1.34.1+k3s1"), PinnedK3s::Nothing, stays("v1.34.1+k3s1")),
            // The upgrade is half done, so the binary's version wins.
            (observed("v1.35.6+k3s1", "v1.34.1+k3s1"), PinnedK3s::Nothing, stays("v1.35.6+k3s1")),
            // The host was reinstalled.
            (observed("", "v1.34.1+k3s1"), PinnedK3s::Nothing, comes("v1.34.1+k3s1")),
            (observed("", ""), PinnedK3s::Nothing, comes("v1.33.5+k3s1")),
            // A binary left over from another cluster is ignored.
            (observed("v1.28.4+k3s1", ""), PinnedK3s::Nothing, comes("v1.33.5+k3s1")),
            (observed("v1.33.5+k3s1", ""), PinnedK3s::Nothing, stays("v1.33.5+k3s1")),
            (
                observed("v1.34.1+k3s1", "v1.34.1+k3s1"),
                pinned("v1.35.6+k3s1"),
                comes("v1.35.6+k3s1"),
            ),
            (
                observed("v1.34.1+k3s1", "v1.34.1+k3s1"),
                pinned("v1.34.1+k3s1"),
                stays("v1.34.1+k3s1"),
            ),
        ] {
            assert_eq!(
                observed.choose(pinned.clone(), Some("v1.33.5+k3s1")),
                expected,
                "{observed:?} {pinned:?}"
            );
        }
        assert_eq!(observed("", "").choose(PinnedK3s::Nothing, None), None, "a new cluster");
        let file = observed("v1.34.1+k3s1", "v1.34.1+k3s1").choose(PinnedK3s::File(None), None);
        assert_eq!(file, Some(VersionChoice::File(None)));
    }
}
