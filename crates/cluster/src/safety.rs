//! Safety rules, which a plan or a step may violate. Performs no I/O.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Problem, Severity};
use k3sup_rs_core::quorum::{fault_tolerance, quorum};
use k3sup_rs_protocol::view::ClusterView;

/// The safety rule that a finding refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SafetyRule {
    /// Hosts hold data of different clusters.
    TwoClusters,
    /// An unreachable host may hold the cluster's data.
    MayHaveData,
    /// Fewer healthy voters than a quorum.
    QuorumLost,
    /// A step would leave fewer healthy voters than a quorum.
    QuorumRisk,
    /// Hosts of one cluster trust different CAs.
    DifferentCa,
    /// An even number of servers survives no more failures than one fewer.
    EvenServers,
    /// The cluster has members that the inventory does not.
    UnknownMember,
    /// A host was left out because it cannot be reached.
    LeftOut,
    /// A host has data that cannot be taken over.
    UnsupportedData,
    /// A server with a local store is configured to use an external one.
    TwoDatastores,
    /// A single server cannot survive any failure.
    SingleServer,
    /// A version change is not allowed.
    VersionSkew,
}

impl SafetyRule {
    /// Reports a violation of the rule. Some rules only warn.
    pub fn violated(self, message: impl Into<String>) -> Problem<Self> {
        let only_warns = matches!(
            self,
            Self::EvenServers | Self::UnknownMember | Self::LeftOut | Self::SingleServer
        );
        Problem::of(self, if only_warns { Severity::Warning } else { Severity::Bad }, message)
    }

    /// Returns the rule's name, as printed and documented.
    pub const fn name(self) -> &'static str {
        match self {
            Self::TwoClusters => "two-clusters",
            Self::MayHaveData => "may-have-data",
            Self::QuorumLost => "quorum-lost",
            Self::QuorumRisk => "quorum-risk",
            Self::DifferentCa => "different-ca",
            Self::EvenServers => "even-servers",
            Self::UnknownMember => "unknown-member",
            Self::LeftOut => "left-out",
            Self::UnsupportedData => "unsupported-data",
            Self::TwoDatastores => "two-datastores",
            Self::SingleServer => "single-server",
            Self::VersionSkew => "version-skew",
        }
    }
}

/// Returns the message of `problem`, after the name of its rule.
pub fn describe(problem: &Problem<SafetyRule>) -> String {
    format!("{}: {}", problem.check.name(), problem.message)
}

/// Checks that the member of `node` can be stopped or restarted now without losing quorum. A single
/// voter always can: there is no quorum to preserve, and a restart is the only way to change it.
pub fn may_stop(view: &ClusterView, node: &str) -> Result<(), Problem<SafetyRule>> {
    let voters: Vec<_> = view.members.iter().filter(|member| member.voter).collect();
    let healthy = voters.iter().filter(|member| member.healthy).count();
    let Some(member) = voters.iter().find(|member| node_of(&member.name) == node) else {
        return Ok(());
    };
    if voters.len() == 1 || !member.healthy {
        return Ok(());
    }
    match fault_tolerance(voters.len(), healthy) {
        Some(1..) => Ok(()),
        _ => Err(SafetyRule::QuorumRisk
            .violated(format!(
                "stopping {node} would leave {} of {} voters, {} are needed",
                healthy.saturating_sub(1),
                voters.len(),
                quorum(voters.len())
            ))
            .advise(Remedy::up().to("bring the other servers up first").then_again())),
    }
}

/// Returns the node name from a member name, which has the form `<node>-<8 hex digits>` as in K3s.
pub fn node_of(member_name: &str) -> &str {
    match member_name.rsplit_once('-') {
        Some((node, suffix)) if suffix.len() == 8 => node,
        _ => member_name,
    }
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::view::MemberView;

    use super::*;

    fn view(healthy: &[bool]) -> ClusterView {
        let member = |(n, healthy): (usize, &bool)| MemberView {
            name: format!("server{}-0123abcd", n + 1),
            voter: true,
            healthy: *healthy,
            ..MemberView::default()
        };
        ClusterView {
            members: healthy.iter().enumerate().map(member).collect(),
            ..ClusterView::default()
        }
    }

    #[test]
    fn one_of_three_may_stop_but_not_one_of_the_last_two() {
        assert_eq!(may_stop(&view(&[true, true, true]), "server1"), Ok(()));
        let finding = may_stop(&view(&[true, true, false]), "server1").unwrap_err();
        assert_eq!(
            describe(&finding),
            "quorum-risk: stopping server1 would leave 1 of 3 voters, 2 are needed"
        );
        assert_eq!(may_stop(&view(&[true, true, false]), "server3"), Ok(()), "it is down already");
        assert_eq!(may_stop(&view(&[true]), "server1"), Ok(()));
        assert!(may_stop(&view(&[true, true]), "server1").is_err());
    }

    #[test]
    fn a_member_is_named_after_its_node() {
        assert_eq!(node_of("server-1-0123abcd"), "server-1");
        assert_eq!(node_of("server-1"), "server-1");
        assert_eq!(node_of(""), "");
    }
}
