//! Which version may follow which: the one gate before each way to another version.
//!
//! Kubernetes' version skew policy, and what etcd takes over from an older one.

pub use super::version::{Version, is_newer};
use crate::safety::{Rule, SafetyFinding};

/// So many minors may a kubelet be older than the API servers.
const KUBELET_MINORS: i64 = 3;

/// What keeps the cluster's data, as far as versions matter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Store {
    /// That of this program's own nodes.
    Own,
    /// The etcd in K3s.
    Etcd,
    /// K3s's, and not in its etcd: SQLite, or an external datastore.
    Other,
}

/// A node and the version it is to get.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeVersion {
    /// Its name.
    pub node: String,
    /// It is a server, else an agent.
    pub is_server: bool,
    /// What it runs; `None` for a new one.
    pub now: Option<String>,
    /// What it will run; `None` when that is not known.
    pub to: Option<String>,
}

/// The same, read.
struct Step<'a> {
    said: &'a NodeVersion,
    now: Option<Version>,
    to: Option<Version>,
}

impl Step<'_> {
    fn changes(&self) -> bool {
        self.to.is_some() && self.to != self.now
    }

    /// What it runs when all is done.
    fn then(&self) -> Option<Version> {
        self.to.or(self.now)
    }
}

/// Whether the nodes of a cluster may go where they are to go, servers first and one after another. `nodes` are all
/// that are known, also those that stay as they are. Versions that cannot be read are not judged.
///
/// # Errors
/// They may not: who, from what to what, why, and where to go first.
pub fn judge(store: Store, nodes: &[NodeVersion]) -> Result<(), SafetyFinding> {
    let read = |text: &Option<String>| text.as_deref().and_then(Version::parse);
    let steps: Vec<Step<'_>> =
        nodes.iter().map(|said| Step { said, now: read(&said.now), to: read(&said.to) }).collect();
    let gate = Gate { store, steps: &steps };
    for step in steps.iter().filter(|step| step.changes()) {
        let Some(to) = step.to else { continue };
        gate.back(step, to)?;
        if step.said.is_server {
            gate.far(step, to)?;
            gate.etcd(step, to)?;
        } else {
            gate.agent(step, to)?;
        }
    }
    gate.left_behind()
}

/// Why data that the K3s `from` had in its etcd is not for the K3s `to`; `None` when nothing is known against it.
pub fn store_refusal(from: &str, to: &str) -> Option<String> {
    let (has, wants) = (Version::parse(from)?.etcd(), Version::parse(to)?.etcd());
    (wants.minor < has.minor).then(|| {
        format!(
            "{from} has etcd 3.{}, and etcd 3.{} in {to} does not start on its data",
            has.minor, wants.minor
        )
    })
}

/// Why the K3s `to` must not go on with data that was the K3s `from`'s: it is older. `None` when nothing is known
/// against it.
pub fn takeover_refusal(from: &str, to: &str) -> Option<String> {
    let is_older = Version::parse(to)?.line() < Version::parse(from)?.line();
    store_refusal(from, to)
        .or_else(|| is_older.then(|| format!("{to} is older, and need not read it")))
}

struct Gate<'a> {
    store: Store,
    steps: &'a [Step<'a>],
}

impl Gate<'_> {
    fn servers(&self) -> impl Iterator<Item = &Step<'_>> {
        self.steps.iter().filter(|step| step.said.is_server)
    }

    /// Never an older minor, and never an older etcd.
    fn back(&self, step: &Step<'_>, to: Version) -> Result<(), SafetyFinding> {
        let is_server = step.said.is_server;
        let oldest = || self.servers().filter_map(|server| server.now).min();
        // A new server is no older than the oldest there is; what an agent may be is asked below.
        let Some(now) = step.now.or_else(|| oldest().filter(|_| is_server)) else { return Ok(()) };
        let is_older = |from: Version| {
            let has_etcd = self.store == Store::Etcd && is_server;
            to.line() < from.line() || (has_etcd && to.etcd().minor < from.etcd().minor)
        };
        if !is_older(now) {
            return Ok(());
        }
        let who = self.running(|other| match (step.now, other.now) {
            (Some(_), Some(from)) => other.to == step.to && is_older(from),
            (None, Some(from)) => other.said.is_server && is_older(from),
            _ => false,
        });
        let to = step.said.to.as_deref().unwrap_or_default();
        let etcd = store_refusal(&now.to_string(), to).filter(|_| self.store == Store::Etcd);
        let why = etcd.map(|why| format!(" ({why})")).unwrap_or_default();
        let stay = match self.store {
            Store::Own => "",
            _ => "name the version that runs, or a newer one (`k3s_version`); ",
        };
        Err(finding(format!("{who}, and {to} is older: there is no way back{why}"))
            .hint(format!("{stay}to go back, restore a snapshot that the older version took")))
    }

    /// API servers are at most one minor apart, also while one after another changes.
    fn far(&self, step: &Step<'_>, to: Version) -> Result<(), SafetyFinding> {
        let is_far = |from: Version| from.minors_to(to).is_none_or(|minors| minors > 1);
        let behind =
            self.servers().filter_map(|server| server.now).filter(|now| is_far(*now)).min();
        let Some(lowest) = behind else { return Ok(()) };
        let who = self.running(|other| other.said.is_server && other.now.is_some_and(is_far));
        let to = step.said.to.as_deref().unwrap_or_default();
        let message = format!("{who}, and {to} is more than one minor ahead");
        Err(finding(message).hint(self.next(lowest)))
    }

    /// The next etcd takes over only from the last ones before it, on all servers.
    fn etcd(&self, step: &Step<'_>, to: Version) -> Result<(), SafetyFinding> {
        if self.store != Store::Etcd {
            return Ok(());
        }
        let is_early = |from: Version| {
            let has = from.etcd();
            has.minor < to.etcd().minor && !has.hands_over
        };
        let early =
            self.servers().filter_map(|server| server.now).filter(|now| is_early(*now)).min();
        let Some(lowest) = early else { return Ok(()) };
        let who = self.running(|other| other.said.is_server && other.now.is_some_and(is_early));
        let message = format!(
            "{who}, and {} has etcd 3.{}, which does not take over safely from their etcd 3.{}: members that were \
             removed may come back, and cost the quorum",
            step.said.to.as_deref().unwrap_or_default(),
            to.etcd().minor,
            lowest.etcd().minor,
        );
        Err(finding(message).hint(self.next(lowest)))
    }

    /// Agents are never newer than servers.
    fn agent(&self, step: &Step<'_>, to: Version) -> Result<(), SafetyFinding> {
        let is_newer =
            |server: &Step<'_>| server.then().is_some_and(|then| then.line() < to.line());
        let Some(server) = self.servers().find(|server| is_newer(server)) else { return Ok(()) };
        let has = server.said.to.as_ref().or(server.said.now.as_ref()).map_or("", String::as_str);
        let (agent, to) = (&step.said.node, step.said.to.as_deref().unwrap_or_default());
        let message = format!(
            "{agent} would get {to}, and {} has {has}: agents are never newer",
            server.said.node
        );
        Err(finding(message).hint(format!("upgrade the servers first, or give {agent} {has}")))
    }

    /// Servers do not leave kubelets too far behind.
    fn left_behind(&self) -> Result<(), SafetyFinding> {
        if self.store == Store::Own {
            return Ok(());
        }
        let moving = self.servers().filter(|server| server.changes());
        let Some(newest) = moving.max_by_key(|server| server.to) else { return Ok(()) };
        let is_left = |agent: &Step<'_>| {
            let minors = agent.then().zip(newest.to).and_then(|(then, to)| then.minors_to(to));
            !agent.said.is_server && minors.is_some_and(|minors| minors > KUBELET_MINORS)
        };
        if !self.steps.iter().any(is_left) {
            return Ok(());
        }
        let to = newest.said.to.as_deref().unwrap_or_default();
        let now = newest.said.now.as_deref().unwrap_or(to);
        let message = format!(
            "{}, and servers with {to} would be more than {KUBELET_MINORS} minors ahead",
            self.running(is_left)
        );
        Err(finding(message).hint(format!("upgrade the agents first: `--limit agents --to {now}`")))
    }

    /// "server1, server2 run v1.30.4+k3s1; server3 runs v1.31.0+k3s1".
    fn running(&self, which: impl Fn(&Step<'_>) -> bool) -> String {
        let mut groups: Vec<(&str, Vec<&str>)> = Vec::new();
        for step in self.steps.iter().filter(|step| which(step)) {
            let version = step.said.now.as_deref().unwrap_or_default();
            match groups.iter_mut().find(|(known, _)| *known == version) {
                Some((_, nodes)) => nodes.push(&step.said.node),
                None => groups.push((version, vec![&step.said.node])),
            }
        }
        let words = groups.iter().map(|(version, nodes)| {
            let verb = if nodes.len() == 1 { "runs" } else { "run" };
            format!("{} {verb} {version}", nodes.join(", "))
        });
        words.collect::<Vec<_>>().join("; ")
    }

    /// Where to go first from `now`.
    fn next(&self, now: Version) -> String {
        let (major, minor) = now.line();
        match (self.store, now.bridge()) {
            (Store::Own, _) => format!("upgrade to {major}.{} first, then to the next", minor + 1),
            (Store::Etcd, Some(bridge)) => {
                format!("go to {bridge} first: `k3sup-rs upgrade --to {bridge}`, then on")
            }
            _ => {
                let next = format!("v{major}.{}", minor + 1);
                format!("go to the newest {next} first: `k3sup-rs upgrade --to {next}`, then on")
            }
        }
    }
}

fn finding(message: String) -> SafetyFinding {
    SafetyFinding::new(Rule::VersionSkew, message)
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

    /// What is said against it, and where to go.
    fn refused(store: Store, nodes: &[NodeVersion]) -> (String, String) {
        let finding = judge(store, nodes).unwrap_err();
        (finding.message, finding.hint.unwrap())
    }

    #[test]
    fn each_step_of_a_server_has_one_answer() {
        let ok = "";
        for (now, to, expected) in [
            ("v1.36.3+k3s1", "v1.36.3+k3s1", ok),
            ("v1.35.6+k3s1", "v1.36.3+k3s1", ok),
            ("v1.34.1+k3s1", "v1.35.6+k3s1", ok),
            ("v1.32.5+k3s1", "v1.33.7+k3s3", ok),
            // A patch may go back while etcd stays.
            ("v1.33.6+k3s1", "v1.33.5+k3s1", ok),
            ("v1.33.13+k3s1", "v1.33.11+k3s1", ok),
            ("v1.33.11+k3s1", "v1.33.10+k3s1", "restore a snapshot"),
            ("v1.34.1+k3s1", "v1.33.10+k3s1", "restore a snapshot"),
            // etcd 3.6 takes over from 3.5.26 on, 3.7 from 3.6.11 on.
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
            let judged = judge(Store::Etcd, &[server("server1", now, to)]);
            let told = judged.err().and_then(|finding| finding.hint).unwrap_or_default();
            let is_right =
                if expected.is_empty() { told.is_empty() } else { told.contains(expected) };
            assert!(is_right, "{now} -> {to}: {told:?} instead of {expected:?}");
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
        let (why, next) = refused(Store::Etcd, &nodes);
        assert_eq!(
            why,
            "server1, server2 run v1.33.5+k3s1, and v1.34.9+k3s1 has etcd 3.6, which does not take over safely from \
             their etcd 3.5: members that were removed may come back, and cost the quorum"
        );
        assert_eq!(next, "go to v1.33.7+k3s3 first: `k3sup-rs upgrade --to v1.33.7+k3s3`, then on");
        assert_eq!(judge(Store::Other, &nodes), Ok(()), "an external datastore has no such etcd");
        let (why, _) = refused(Store::Etcd, &[server("server1", "v1.33.11+k3s1", "v1.33.10+k3s1")]);
        assert_eq!(
            why,
            "server1 runs v1.33.11+k3s1, and v1.33.10+k3s1 is older: there is no way back (v1.33.11+k3s1 has etcd \
             3.6, and etcd 3.5 in v1.33.10+k3s1 does not start on its data)"
        );
    }

    #[test]
    fn who_stays_behind_counts_too() {
        // Only the first of two is to go, and the other has the old etcd.
        let one = [
            server("server1", "v1.33.7+k3s3", "v1.34.9+k3s1"),
            server("server2", "v1.33.5+k3s1", ""),
        ];
        assert!(refused(Store::Etcd, &one).0.starts_with("server2 runs v1.33.5+k3s1, and"));
        // While a change is half done, the rest may follow.
        let half = [
            server("server1", "v1.36.3+k3s1", ""),
            server("server2", "v1.35.6+k3s1", "v1.36.3+k3s1"),
        ];
        assert_eq!(judge(Store::Etcd, &half), Ok(()));
    }

    #[test]
    fn a_new_server_is_no_older_and_a_new_agent_no_newer() {
        let there = server("server1", "v1.34.9+k3s1", "");
        let with = |node: NodeVersion| [there.clone(), node];
        assert_eq!(judge(Store::Etcd, &with(server("server2", "", "v1.34.9+k3s1"))), Ok(()));
        let (why, _) = refused(Store::Etcd, &with(server("server2", "", "v1.33.10+k3s1")));
        assert!(why.starts_with("server1 runs v1.34.9+k3s1, and v1.33.10+k3s1 is older"), "{why}");
        assert_eq!(judge(Store::Etcd, &with(agent("agent1", "", "v1.33.10+k3s1"))), Ok(()));
        let (why, next) = refused(Store::Etcd, &with(agent("agent1", "", "v1.35.6+k3s1")));
        assert_eq!(
            why,
            "agent1 would get v1.35.6+k3s1, and server1 has v1.34.9+k3s1: agents are never newer"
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
        assert_eq!(judge(Store::Etcd, &with("v1.33.5+k3s1", "")), Ok(()));
        assert_eq!(
            judge(Store::Etcd, &with("v1.32.5+k3s1", "v1.36.3+k3s1")),
            Ok(()),
            "it comes along"
        );
        let (why, next) = refused(Store::Etcd, &with("v1.32.5+k3s1", ""));
        assert!(
            why.starts_with("agent1 runs v1.32.5+k3s1, and servers with v1.36.3+k3s1"),
            "{why}"
        );
        assert!(next.ends_with("`--limit agents --to v1.35.6+k3s1`"), "{next}");
    }

    #[test]
    fn this_programs_own_nodes_go_one_minor_at_a_time() {
        let own = |now: &str, to: &str| judge(Store::Own, &[server("server1", now, to)]);
        assert_eq!(own("0.1.3", "0.1.1"), Ok(()), "a patch may go back");
        assert_eq!(own("0.1.3", "0.2.0"), Ok(()));
        let far = own("0.1.3", "0.3.0").unwrap_err();
        assert_eq!(far.hint.as_deref(), Some("upgrade to 0.2 first, then to the next"));
        assert!(own("0.2.0", "0.1.3").is_err() && own("0.9.0", "1.0.0").is_err());
    }

    #[test]
    fn data_is_not_for_an_older_k3s() {
        assert_eq!(takeover_refusal("v1.33.5+k3s1", "v1.36.3+k3s1"), None);
        assert_eq!(takeover_refusal("v1.33.6+k3s1", "v1.33.5+k3s1"), None);
        let older = takeover_refusal("v1.36.3+k3s1", "v1.35.6+k3s1").unwrap();
        assert_eq!(older, "v1.35.6+k3s1 is older, and need not read it");
        assert!(takeover_refusal("v1.33.11+k3s1", "v1.33.10+k3s1").unwrap().contains("etcd 3.5"));
        assert_eq!(store_refusal("v1.33.11+k3s1", "v1.33.13+k3s1"), None);
    }
}
