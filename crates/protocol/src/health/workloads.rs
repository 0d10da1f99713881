//! The state of the applications.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// A controller that keeps pods running, or a Service that selects pods.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadState {
    /// The object, as `Kind namespace/name`.
    pub name: String,
    /// Its UID.
    pub uid: String,
    /// The generation of its specification; 0 if that is unknown.
    pub generation: u64,
    /// The number of pods that it wants. Without a known controller, the number that exist.
    pub desired: usize,
    /// The Node of each ready pod.
    pub ready_on: Vec<String>,
    /// The Node and the address of each pod that has its own, by the pod's UID.
    #[serde(default)]
    pub addresses: BTreeMap<String, (String, String)>,
    /// The reason for each of its pods that a kubelet has rejected or evicted, by the pod's UID.
    #[serde(default)]
    pub rejected: BTreeMap<String, String>,
    /// The TCP ports of a Service, with their target ports. Node ports have the address 0.0.0.0.
    #[serde(default)]
    pub ports: BTreeMap<std::net::SocketAddr, String>,
    /// The further ports that are open only on the nodes in `ready_on`.
    #[serde(default)]
    pub local_ports: Vec<std::net::SocketAddr>,
    /// Whether one of its containers has crashed recently.
    pub has_crashed: bool,
    /// The most significant reason that it lacks a ready pod.
    pub problem: Option<(WorkloadCause, String)>,
}

/// The origin of a workload's problem, in ascending order of significance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WorkloadCause {
    /// Nothing has failed yet.
    Starting,
    /// Its own program, image or configuration fails.
    Application,
    /// The cluster gives it no node, volume or sandbox.
    Cluster,
}

impl WorkloadState {
    /// Returns the object's kind.
    pub fn kind(&self) -> &str {
        self.name.split(' ').next().unwrap_or_default()
    }

    /// Returns the object's namespace.
    pub fn namespace(&self) -> &str {
        self.name.split([' ', '/']).nth(1).unwrap_or_default()
    }

    /// Returns the origin of its problem.
    pub fn cause(&self) -> WorkloadCause {
        self.problem.as_ref().map_or(WorkloadCause::Starting, |problem| problem.0)
    }
}

impl fmt::Display for WorkloadState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ready_on.len() {
            0 => write!(f, "{} has no ready pod", self.name)?,
            ready => write!(f, "{} has {ready} of {} pods ready", self.name, self.desired)?,
        }
        self.problem.iter().try_for_each(|(_, reason)| write!(f, " ({reason})"))
    }
}
