//! Decides which version may follow which. Every path to another version goes through this check.
//!
//! The rules are the Kubernetes version skew policy and etcd's supported upgrade paths.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_protocol::layout::Distribution;

pub use super::version::{Version, is_newer};
use crate::safety::SafetyRule;

/// The maximum number of minor versions that a kubelet may be behind the API servers.
const KUBELET_SKEW_MINORS_MAX: i64 = 3;

/// The kind of datastore, as far as it affects version rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkewDatastore {
    /// The store of the built-in node.
    Own,
    /// The embedded etcd of K3s.
    Etcd,
    /// K3s with SQLite or an external datastore.
    Other,
}

/// A node with its current and target versions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeVersion {
    /// The node name.
    pub node: String,
    /// Whether the node is a server rather than an agent.
    pub is_server: bool,
    /// The current version; `None` for a new node.
    pub now: Option<String>,
    /// The target version; `None` if it is unknown.
    pub to: Option<String>,
}

/// A `NodeVersion` with its versions parsed.
struct ParsedNodeVersion<'a> {
    source: &'a NodeVersion,
    current: Option<Version>,
    target: Option<Version>,
}

impl ParsedNodeVersion<'_> {
    fn is_changing(&self) -> bool {
        self.target.is_some() && self.target != self.current
    }

    /// Returns the version that the node runs after the change.
    fn final_version(&self) -> Option<Version> {
        self.target.or(self.current)
    }
}

/// Checks that the nodes may move to their target versions, servers first and one at a time.
/// `nodes` lists all known nodes, including those that do not change. Unparsable versions are
/// ignored.
///
/// # Errors
/// Fails if a change is not allowed. The finding names the nodes, the versions, the reason and the
/// intermediate version to use.
pub fn check_version_skew(
    store: SkewDatastore,
    nodes: &[NodeVersion],
) -> Result<(), Problem<SafetyRule>> {
    check(store, (store != SkewDatastore::Own).then_some(Distribution::K3s), nodes)
}

/// Like [`check_version_skew`], with the `distribution` whose settings the advice names.
pub(crate) fn check(
    store: SkewDatastore,
    distribution: Option<Distribution>,
    nodes: &[NodeVersion],
) -> Result<(), Problem<SafetyRule>> {
    let read = |text: &Option<String>| text.as_deref().and_then(Version::parse);
    let steps: Vec<ParsedNodeVersion<'_>> = nodes
        .iter()
        .map(|source| ParsedNodeVersion {
            source,
            current: read(&source.now),
            target: read(&source.to),
        })
        .collect();
    let checker = SkewChecker { store, distribution, steps: &steps };
    for step in steps.iter().filter(|step| step.is_changing()) {
        let Some(to) = step.target else { continue };
        checker.check_downgrade(step, to)?;
        if step.source.is_server {
            checker.check_minor_skew(step, to)?;
            checker.check_etcd_upgrade(step, to)?;
        } else {
            checker.check_agent(step, to)?;
        }
    }
    checker.check_kubelet_skew()
}

/// Returns the reason that K3s `to` cannot use the etcd data of K3s `from`, or `None` if there is
/// no known incompatibility.
pub fn store_refusal(from: &str, to: &str) -> Option<String> {
    let (from_etcd, to_etcd) = (Version::parse(from)?.etcd(), Version::parse(to)?.etcd());
    (to_etcd.minor < from_etcd.minor).then(|| {
        format!(
            "{from} has etcd 3.{}, and etcd 3.{} in {to} does not start on its data",
            from_etcd.minor, to_etcd.minor
        )
    })
}

/// Returns the reason that K3s `to` is too old to take over the data of K3s `from`, or `None` if
/// there is no known incompatibility.
pub fn takeover_refusal(from: &str, to: &str) -> Option<String> {
    let is_older = Version::parse(to)?.major_minor() < Version::parse(from)?.major_minor();
    store_refusal(from, to)
        .or_else(|| is_older.then(|| format!("{to} is older and may be unable to read it")))
}

struct SkewChecker<'a> {
    store: SkewDatastore,
    /// `None` for the program itself, whose version is not in the inventory.
    distribution: Option<Distribution>,
    steps: &'a [ParsedNodeVersion<'a>],
}

impl SkewChecker<'_> {
    fn servers(&self) -> impl Iterator<Item = &ParsedNodeVersion<'_>> {
        self.steps.iter().filter(|step| step.source.is_server)
    }

    /// Refuses a downgrade to an older minor version or an older etcd.
    fn check_downgrade(
        &self,
        step: &ParsedNodeVersion<'_>,
        to: Version,
    ) -> Result<(), Problem<SafetyRule>> {
        let is_server = step.source.is_server;
        let oldest = || self.servers().filter_map(|server| server.current).min();
        // A new server must not be older than the oldest existing one. Agents are checked
        // separately.
        let Some(current) = step.current.or_else(|| oldest().filter(|_| is_server)) else {
            return Ok(());
        };
        let is_older = |from: Version| {
            let has_etcd = self.store == SkewDatastore::Etcd && is_server;
            to.major_minor() < from.major_minor()
                || (has_etcd && to.etcd().minor < from.etcd().minor)
        };
        if !is_older(current) {
            return Ok(());
        }
        let affected = self.describe_versions(|other| match (step.current, other.current) {
            (Some(_), Some(from)) => other.target == step.target && is_older(from),
            (None, Some(from)) => other.source.is_server && is_older(from),
            _ => false,
        });
        let to = step.source.to.as_deref().unwrap_or_default();
        let etcd =
            store_refusal(&current.to_string(), to).filter(|_| self.store == SkewDatastore::Etcd);
        let reason = etcd.map_or_default(|reason| format!(" ({reason})"));
        let message =
            format!("{affected}, and {to} is older: downgrades are not supported{reason}");
        Err(SafetyRule::VersionSkew.violated(message).advise(self.downgrade_remedy(to)))
    }

    /// Puts the harmless answer first, because the inventory often lags behind `upgrade --to`.
    fn downgrade_remedy(&self, to: &str) -> Remedy {
        let undo = Remedy::run(&format!("upgrade --rollback --to {to}"))
            .to("undo an upgrade, with the changes to the cluster's objects since then");
        let newest = self.steps.iter().max_by_key(|step| step.current);
        let newest = newest.and_then(|step| step.source.now.as_deref());
        let Some((distribution, newest)) = self.distribution.zip(newest) else { return undo };
        let mut keep = select_version(distribution, newest);
        if self.steps.iter().filter_map(|step| step.source.now.as_deref()).any(|it| it != newest) {
            keep = keep.then(Remedy::run("upgrade").which("upgrades the remaining nodes"));
        }
        keep.to(&format!("keep {newest}")).or(undo)
    }

    /// Checks that API servers stay within one minor version of each other, even during the rolling
    /// change.
    fn check_minor_skew(
        &self,
        step: &ParsedNodeVersion<'_>,
        to: Version,
    ) -> Result<(), Problem<SafetyRule>> {
        let is_far = |from: Version| from.minors_to(to).is_none_or(|minors| minors > 1);
        let behind = self
            .servers()
            .filter_map(|server| server.current)
            .filter(|current| is_far(*current))
            .min();
        let Some(lowest) = behind else { return Ok(()) };
        let affected = self
            .describe_versions(|other| other.source.is_server && other.current.is_some_and(is_far));
        let to = step.source.to.as_deref().unwrap_or_default();
        let message = format!("{affected}, and {to} is more than one minor ahead");
        Err(SafetyRule::VersionSkew
            .violated(message)
            .advise(self.intermediate_version_hint(lowest)))
    }

    /// Checks that all servers run an etcd patch release from which the next minor version can
    /// safely upgrade.
    fn check_etcd_upgrade(
        &self,
        step: &ParsedNodeVersion<'_>,
        to: Version,
    ) -> Result<(), Problem<SafetyRule>> {
        if self.store != SkewDatastore::Etcd {
            return Ok(());
        }
        let needs_intermediate = |from: Version| {
            let from_etcd = from.etcd();
            from_etcd.minor < to.etcd().minor && !from_etcd.is_upgradable
        };
        let oldest_affected = self
            .servers()
            .filter_map(|server| server.current)
            .filter(|current| needs_intermediate(*current))
            .min();
        let Some(lowest) = oldest_affected else { return Ok(()) };
        let affected = self.describe_versions(|other| {
            other.source.is_server && other.current.is_some_and(needs_intermediate)
        });
        let message = format!(
            "{affected}, and {} has etcd 3.{}, which cannot safely upgrade from their etcd \
                 3.{}: removed members may reappear and break the quorum",
            step.source.to.as_deref().unwrap_or_default(),
            to.etcd().minor,
            lowest.etcd().minor,
        );
        Err(SafetyRule::VersionSkew
            .violated(message)
            .advise(self.intermediate_version_hint(lowest)))
    }

    /// Checks that an agent is not newer than the servers.
    fn check_agent(
        &self,
        step: &ParsedNodeVersion<'_>,
        to: Version,
    ) -> Result<(), Problem<SafetyRule>> {
        let is_older_than_agent = |server: &ParsedNodeVersion<'_>| {
            server
                .final_version()
                .is_some_and(|final_version| final_version.major_minor() < to.major_minor())
        };
        let Some(server) = self.servers().find(|server| is_older_than_agent(server)) else {
            return Ok(());
        };
        let server_version =
            server.source.to.as_ref().or(server.source.now.as_ref()).map_or("", String::as_str);
        let (agent, to) = (&step.source.node, step.source.to.as_deref().unwrap_or_default());
        let message = format!(
            "{agent} would get {to}, and {} has {server_version}: agents must not be newer than servers",
            server.source.node
        );
        Err(SafetyRule::VersionSkew
            .violated(message)
            .advise(format!("upgrade the servers first, or give {agent} {server_version}")))
    }

    /// Checks that no kubelet ends up too far behind the servers.
    fn check_kubelet_skew(&self) -> Result<(), Problem<SafetyRule>> {
        if self.store == SkewDatastore::Own {
            return Ok(());
        }
        let upgrading = self.servers().filter(|server| server.is_changing());
        let Some(newest) = upgrading.max_by_key(|server| server.target) else { return Ok(()) };
        let is_too_old = |agent: &ParsedNodeVersion<'_>| {
            let minors = agent
                .final_version()
                .zip(newest.target)
                .and_then(|(final_version, to)| final_version.minors_to(to));
            !agent.source.is_server && minors.is_some_and(|minors| minors > KUBELET_SKEW_MINORS_MAX)
        };
        if !self.steps.iter().any(is_too_old) {
            return Ok(());
        }
        let to = newest.source.to.as_deref().unwrap_or_default();
        let current = newest.source.now.as_deref().unwrap_or(to);
        let message = format!(
            "{}, and servers with {to} would be more than {KUBELET_SKEW_MINORS_MAX} minor \
                 versions ahead",
            self.describe_versions(is_too_old)
        );
        let agents = Remedy::run(&format!("upgrade --limit agents --to {current}"));
        Err(SafetyRule::VersionSkew
            .violated(message)
            .advise(agents.to("upgrade the agents first").then_again()))
    }

    /// Formats the current versions, as in "server1, server2 run v1.30.4+k3s1; server3 runs
    /// v1.31.0+k3s1".
    fn describe_versions(&self, include: impl Fn(&ParsedNodeVersion<'_>) -> bool) -> String {
        let mut groups: Vec<(&str, Vec<&str>)> = Vec::new();
        for step in self.steps.iter().filter(|step| include(step)) {
            let version = step.source.now.as_deref().unwrap_or_default();
            match groups.iter_mut().find(|(group_version, _)| *group_version == version) {
                Some((_, nodes)) => nodes.push(&step.source.node),
                None => groups.push((version, vec![&step.source.node])),
            }
        }
        let descriptions = groups.iter().map(|(version, nodes)| {
            let verb = if nodes.len() == 1 { "runs" } else { "run" };
            format!("{} {verb} {version}", nodes.join(", "))
        });
        descriptions.collect::<Vec<_>>().join("; ")
    }

    /// Returns a hint that names the intermediate version to upgrade to from `current`.
    fn intermediate_version_hint(&self, current: Version) -> String {
        let (major, minor) = current.major_minor();
        match (self.store, current.intermediate_release()) {
            (SkewDatastore::Own, _) => {
                format!("upgrade to {major}.{} first, then to the next", minor + 1)
            }
            (SkewDatastore::Etcd, Some(intermediate)) => {
                format!(
                    "upgrade to {intermediate} first: `k3sup-rs upgrade --to {intermediate}`, then continue"
                )
            }
            _ => {
                let next = format!("v{major}.{}", minor + 1);
                format!(
                    "upgrade to the newest {next} first: `k3sup-rs upgrade --to {next}`, then \
                     continue"
                )
            }
        }
    }
}

/// Advises the edit with which the inventory selects this `version` of Kubernetes.
pub(crate) fn select_version(distribution: Distribution, version: &str) -> Remedy {
    let (setting, files) = match distribution {
        Distribution::K3s => ("k3s_version", "`k3s_bin_dir` or `k3s_binary`"),
        Distribution::Embedded => ("kubernetes_version", "`kubernetes_bin_dir`"),
    };
    Remedy::manual(format!("set `{setting}: {version}` in the inventory, and update any {files}"))
}

/// Like [`check_version_skew`], for the Kubernetes programs of built-in nodes.
///
/// # Errors
/// Fails if a change is not allowed.
pub fn check_kubernetes_skew(nodes: &[NodeVersion]) -> Result<(), Problem<SafetyRule>> {
    check(SkewDatastore::Own, Some(Distribution::Embedded), nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(node: &str, now: &str, to: &str) -> NodeVersion {
        let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        NodeVersion { node: node.to_owned(), is_server: true, now: text(now), to: text(to) }
    }

    fn agent(node: &str, now: &str, to: &str) -> NodeVersion {
        NodeVersion { is_server: false, ..server(node, now, to) }
    }

    /// Returns the message and the hint of the refusal.
    fn refused(store: SkewDatastore, nodes: &[NodeVersion]) -> (String, String) {
        let skew_finding = check_version_skew(store, nodes).unwrap_err();
        (skew_finding.message, skew_finding.remedy.to_string())
    }

    #[test]
    fn server_version_changes_are_allowed_or_refused() {
        let ok = "";
        for (now, to, expected) in [
            ("v1.36.3+k3s1", "v1.36.3+k3s1", ok),
            ("v1.35.6+k3s1", "v1.36.3+k3s1", ok),
            ("v1.34.1+k3s1", "v1.35.6+k3s1", ok),
            ("v1.32.5+k3s1", "v1.33.7+k3s3", ok),
            // A patch downgrade is allowed if the etcd minor version stays the same.
            ("v1.33.6+k3s1", "v1.33.5+k3s1", ok),
            ("v1.33.13+k3s1", "v1.33.11+k3s1", ok),
            ("v1.33.11+k3s1", "v1.33.10+k3s1", "upgrade --rollback --to v1.33.10+k3s1"),
            ("v1.34.1+k3s1", "v1.33.10+k3s1", "upgrade --rollback --to v1.33.10+k3s1"),
            // etcd 3.6 can upgrade from 3.5.26 or later, and 3.7 from 3.6.11 or later.
            ("v1.32.11+k3s1", "v1.33.11+k3s1", "v1.33.7+k3s3"),
            ("v1.32.11+k3s3", "v1.33.11+k3s1", ok),
            ("v1.33.7+k3s1", "v1.34.9+k3s1", "v1.33.7+k3s3"),
            ("v1.33.7+k3s3", "v1.34.9+k3s1", ok),
            ("v1.33.5+k3s1", "v1.33.11+k3s1", "v1.33.7+k3s3"),
            ("v1.36.1+k3s1", "v1.37.0+k3s1", "v1.36.2+k3s1"),
            ("v1.36.2+k3s1", "v1.37.0+k3s1", ok),
            // One minor at a time.
            ("v1.28.4+k3s1", "v1.30.4+k3s1", "the newest v1.29"),
            ("v1.31.4+k3s1", "v1.33.5+k3s1", "v1.32.11+k3s3"),
            ("v1.34.9+k3s1", "v1.36.3+k3s1", "the newest v1.35"),
            ("own build", "v1.36.3+k3s1", ok),
            ("v1.36.3+k3s1", "own build", ok),
        ] {
            let judged = check_version_skew(SkewDatastore::Etcd, &[server("server1", now, to)]);
            let hint = judged.err().map_or_default(|problem| problem.remedy.to_string());
            let is_right =
                if expected.is_empty() { hint.is_empty() } else { hint.contains(expected) };
            assert!(is_right, "{now} -> {to}: {hint:?} instead of {expected:?}");
        }
    }

    #[test]
    fn a_refusal_names_hosts_versions_reason_and_the_next_step() {
        let to = "v1.34.9+k3s1";
        let nodes = [
            server("server1", "v1.33.5+k3s1", to),
            server("server2", "v1.33.5+k3s1", to),
            server("server3", "v1.33.7+k3s3", to),
        ];
        let (reason, next) = refused(SkewDatastore::Etcd, &nodes);
        assert_eq!(
            reason,
            "server1, server2 run v1.33.5+k3s1, and v1.34.9+k3s1 has etcd 3.6, which \
                 cannot safely upgrade from their etcd 3.5: removed members may reappear and \
                 break the quorum"
        );
        assert_eq!(
            next,
            "upgrade to v1.33.7+k3s3 first: `k3sup-rs upgrade --to v1.33.7+k3s3`, then continue"
        );
        assert_eq!(
            check_version_skew(SkewDatastore::Other, &nodes),
            Ok(()),
            "an external datastore has no such etcd"
        );
        let (reason, _) =
            refused(SkewDatastore::Etcd, &[server("server1", "v1.33.11+k3s1", "v1.33.10+k3s1")]);
        assert_eq!(
            reason,
            "server1 runs v1.33.11+k3s1, and v1.33.10+k3s1 is older: downgrades are not \
                 supported (v1.33.11+k3s1 has etcd 3.6, and etcd 3.5 in v1.33.10+k3s1 does not \
                 start on its data)"
        );
    }

    #[test]
    fn unchanged_servers_are_checked_too() {
        // Only the first server is upgraded, and the other has the old etcd.
        let one = [
            server("server1", "v1.33.7+k3s3", "v1.34.9+k3s1"),
            server("server2", "v1.33.5+k3s1", ""),
        ];
        assert!(refused(SkewDatastore::Etcd, &one).0.starts_with("server2 runs v1.33.5+k3s1, and"));
        // A half-finished upgrade can be completed.
        let half = [
            server("server1", "v1.36.3+k3s1", ""),
            server("server2", "v1.35.6+k3s1", "v1.36.3+k3s1"),
        ];
        assert_eq!(check_version_skew(SkewDatastore::Etcd, &half), Ok(()));
    }

    #[test]
    fn a_new_server_is_no_older_and_a_new_agent_no_newer() {
        let there = server("server1", "v1.34.9+k3s1", "");
        let with = |node: NodeVersion| [there.clone(), node];
        assert_eq!(
            check_version_skew(SkewDatastore::Etcd, &with(server("server2", "", "v1.34.9+k3s1"))),
            Ok(())
        );
        let (reason, _) =
            refused(SkewDatastore::Etcd, &with(server("server2", "", "v1.33.10+k3s1")));
        assert!(
            reason.starts_with("server1 runs v1.34.9+k3s1, and v1.33.10+k3s1 is older"),
            "{reason}"
        );
        assert_eq!(
            check_version_skew(SkewDatastore::Etcd, &with(agent("agent1", "", "v1.33.10+k3s1"))),
            Ok(())
        );
        let (reason, next) =
            refused(SkewDatastore::Etcd, &with(agent("agent1", "", "v1.35.6+k3s1")));
        assert_eq!(
            reason,
            "agent1 would get v1.35.6+k3s1, and server1 has v1.34.9+k3s1: agents must not \
                 be newer than servers"
        );
        assert_eq!(next, "upgrade the servers first, or give agent1 v1.34.9+k3s1");
    }

    #[test]
    fn kubelets_are_not_left_too_far_behind() {
        let with = |agent_now: &str, agent_to: &str| {
            [
                server("server1", "v1.35.6+k3s1", "v1.36.3+k3s1"),
                agent("agent1", agent_now, agent_to),
            ]
        };
        assert_eq!(check_version_skew(SkewDatastore::Etcd, &with("v1.33.5+k3s1", "")), Ok(()));
        assert_eq!(
            check_version_skew(SkewDatastore::Etcd, &with("v1.32.5+k3s1", "v1.36.3+k3s1")),
            Ok(()),
            "the agent is upgraded too"
        );
        let (reason, next) = refused(SkewDatastore::Etcd, &with("v1.32.5+k3s1", ""));
        assert!(
            reason.starts_with("agent1 runs v1.32.5+k3s1, and servers with v1.36.3+k3s1"),
            "{reason}"
        );
        assert!(next.contains("`k3sup-rs upgrade --limit agents --to v1.35.6+k3s1`"), "{next}");
    }

    #[test]
    fn built_in_nodes_upgrade_one_minor_at_a_time() {
        let own = |now: &str, to: &str| {
            check_version_skew(SkewDatastore::Own, &[server("server1", now, to)])
        };
        assert_eq!(own("0.1.3", "0.1.1"), Ok(()), "a patch downgrade is allowed");
        assert_eq!(own("0.1.3", "0.2.0"), Ok(()));
        let far = own("0.1.3", "0.3.0").unwrap_err();
        assert_eq!(far.remedy.to_string(), "upgrade to 0.2 first, then to the next");
        assert!(own("0.2.0", "0.1.3").is_err() && own("0.9.0", "1.0.0").is_err());
    }

    #[test]
    fn a_downgrade_is_answered_with_the_newest_running_version() {
        let nodes = [agent("a", "v1.34.1", "v1.33.4"), server("b", "v1.34.3", "v1.33.4")];
        let hint = check_kubernetes_skew(&nodes).unwrap_err().remedy.to_string();
        assert!(hint.starts_with("to keep v1.34.3, set `kubernetes_version: v1.34.3`"), "{hint}");
        assert!(refused(SkewDatastore::Etcd, &nodes).1.contains("`k3s_version: v1.34.3`"));
        assert!(refused(SkewDatastore::Own, &nodes).1.starts_with("to undo an upgrade"));
    }

    #[test]
    fn data_is_not_for_an_older_k3s() {
        assert_eq!(takeover_refusal("v1.33.5+k3s1", "v1.36.3+k3s1"), None);
        assert_eq!(takeover_refusal("v1.33.6+k3s1", "v1.33.5+k3s1"), None);
        let older = takeover_refusal("v1.36.3+k3s1", "v1.35.6+k3s1").unwrap();
        assert_eq!(older, "v1.35.6+k3s1 is older and may be unable to read it");
        assert!(takeover_refusal("v1.33.11+k3s1", "v1.33.10+k3s1").unwrap().contains("etcd 3.5"));
        assert_eq!(store_refusal("v1.33.11+k3s1", "v1.33.13+k3s1"), None);
    }
}
