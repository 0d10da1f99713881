//! Observes the [`Goal`] of a command on the cluster, before the command may report success.
//!
//! | Module | Job |
//! |---|---|
//! | `deployed` | Waits for what `up` has created or edited. `course` decides for how long |
//! | `nodes` | Waits for the goal of any other command. `outcome` decides whether it is reached |

mod course;
pub(super) mod deployed;
pub(super) mod nodes;
mod outcome;

use std::collections::BTreeSet;

use k3sup_rs_cluster::__private::Applications;
use k3sup_rs_core::secret::Secret;

use super::plan::list;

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
    /// The node's successor is ready.
    Replaced,
    /// Each server that reports its certificates has a newer one.
    Recertified,
    /// No server accepts the old token.
    Revoked,
    /// A node accepts pods, and any expected release runs. The text names the action.
    Restored(&'static str),
    /// The command's own steps observe this result.
    Own(&'static str),
}

/// The part of a goal that only the command knows.
#[derive(Clone, Debug, Default)]
pub enum Expectation {
    /// The goal needs nothing more.
    #[default]
    None,
    /// The command is not meant to reach its goal, or returns to a state that may be broken.
    Waived,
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

/// Says how many applications have a ready pod, unless the cluster has none, or no Node.
fn describe_applications(applications: &Applications) -> Option<String> {
    let all = applications.workloads.iter().filter(|it| it.kind() != "Service" && it.desired > 0);
    let down = all.clone().filter(|it| it.ready_on.is_empty()).map(|it| it.name.as_str());
    let (total, down) = (all.count(), down.collect::<Vec<_>>());
    let exceptions =
        if down.is_empty() { String::new() } else { format!(" (not {})", list(&down)) };
    let verb = if total == 1 { "serves" } else { "serve" };
    let text =
        format!("{} of {} {verb}{exceptions}", total - down.len(), count(total, "application"));
    (total > 0 && !applications.nodes.is_empty()).then_some(text)
}

/// Joins the `parts` of a command's last line.
fn conclusion(parts: impl IntoIterator<Item = Option<String>>) -> String {
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ") + "."
}
