//! Observes the [`Goal`] of a command on the cluster, before the command may report success.
//!
//! | Module | Job |
//! |---|---|
//! | `deployed` | Waits for what `up` has created or edited. `course` decides for how long, and `advice` what to do after a failure |
//! | `dns` | Decides whether `up` also waits for K3s's `CoreDNS` |
//! | `stale_addresses` | Replaces the pods that other nodes cannot reach |
//! | `nodes` | Waits for the goal of any other command. `outcome` decides whether it is reached |

mod advice;
mod course;
pub(super) mod deployed;
mod dns;
pub(super) mod nodes;
mod outcome;
pub(super) mod stale_addresses;

use std::collections::BTreeSet;

use k3sup_rs_cluster::change_plan::list;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::health::Applications;

use crate::observe::ClusterRun as _;

/// What must be true of the cluster when a command succeeds. Except with [`Self::Own`], every node
/// that the command covers must also be ready if it was before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// What this run or an earlier one has created or edited serves its new revision.
    Deployed,
    /// The nodes work after an action, which the text names.
    Working(&'static str),
    /// The nodes run the expected release.
    Upgraded,
    /// The cluster no longer lists the node.
    Removed,
    /// The node's successor is ready, and no application is still starting.
    Replaced,
    /// Each server that reports its certificates has a newer one.
    Recertified,
    /// No server accepts the old token.
    Revoked,
    /// A node accepts pods, and any expected release runs. The text names the action.
    Restored(&'static str),
    /// A node accepts pods. The command's own steps observe the applications that `stop` has ended.
    Started,
    /// The command's own steps observe its result.
    Own,
}

/// The part of a goal that only the command knows.
#[derive(Clone, Debug, Default)]
pub enum Expectation {
    /// The goal needs nothing more.
    #[default]
    None,
    /// The command starts no node, as when a rollback leaves the hosts empty.
    Waived,
    /// The cluster has returned to its state before a restore.
    Rollback,
    /// The nodes run these versions, as far as they are known.
    Release {
        /// The version of the node's program.
        program: Option<String>,
        /// The version of Kubernetes.
        kubernetes: Option<String>,
        /// The hosts for which the inventory has another release.
        exempt_hosts: BTreeSet<String>,
    },
    /// This host has taken the place of the command's subject.
    Successor(String),
    /// Each server rejects a request with the old token.
    Rejection {
        /// The path of the request.
        path: &'static str,
        /// The file that verifies the server, relative to its data directory.
        ca_file: &'static str,
        /// The value of the header `Authorization`.
        authorization: Secret,
    },
}

/// Returns `1 node` or `2 nodes`.
fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Says how many applications have a ready pod, and what else is amiss, unless the cluster has none, or no Node.
fn describe_applications(applications: &Applications) -> Option<String> {
    let all = applications.workloads.iter().filter(|it| it.kind() != "Service" && it.desired > 0);
    let down = all.clone().filter(|it| it.ready_on.is_empty()).map(|it| it.name.as_str());
    let (total, down) = (all.count(), down.collect::<Vec<_>>());
    let exceptions =
        if down.is_empty() { String::new() } else { format!(" (not {})", list(&down)) };
    let verb = if total == 1 { "serves" } else { "serve" };
    let text =
        format!("{} of {} {verb}{exceptions}", total - down.len(), count(total, "application"));
    let outdated: Vec<&String> = applications.outdated.keys().collect();
    let outdated = (!outdated.is_empty())
        .then(|| format!("new settings have not reached {}", list(&outdated)));
    let parts = [Some(text), outdated, dns::describe(applications)].into_iter().flatten();
    (total > 0 && !applications.nodes.is_empty()).then(|| parts.collect::<Vec<_>>().join("; "))
}

/// Joins the `parts` of a command's last line, and adds an alarm of the store, which no node or pod shows.
fn conclusion(run: &crate::Run<'_>, parts: impl IntoIterator<Item = Option<String>>) -> String {
    let alarm = run.best_view().and_then(|view| view.alarms.first());
    let alarm =
        alarm.map(|it| format!("the store refuses writes ({it}), so run `k3sup-rs doctor`"));
    let line = parts.into_iter().chain([alarm]).flatten().collect::<Vec<_>>().join("; ") + ".";
    run.context.masker.mask(&line)
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::health::{NodeState, WorkloadCause, WorkloadState};

    use super::*;

    #[test]
    fn the_last_line_says_why_dns_does_not_serve_and_who_has_missed_an_edit() {
        let (mut applications, mut dns) = (Applications::default(), WorkloadState::default());
        (dns.name, dns.desired) = ("Deployment kube-system/coredns".to_owned(), 1);
        dns.problem = Some((WorkloadCause::Cluster, "Unschedulable".to_owned()));
        applications.workloads.push(dns);
        applications.nodes.push(NodeState::default());
        let line = describe_applications(&applications).unwrap();
        assert!(line.ends_with("coredns); DNS does not serve (Unschedulable)"), "{line}");
        applications.workloads[0].ready_on.push("s1".to_owned());
        applications.outdated.insert("Deployment shop/web".to_owned(), String::new());
        assert_eq!(
            describe_applications(&applications).unwrap(),
            "1 of 1 application serves; new settings have not reached Deployment shop/web"
        );
    }
}
