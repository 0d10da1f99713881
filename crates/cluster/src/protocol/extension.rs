//! The instructions that extend [`Read`] and [`Change`]. New instructions are added here.
//!
//! Those enums and their results are exhaustive, so a new variant would break programs that match
//! on them. Only their `Kubernetes` variants hold extensible types, so these instructions travel
//! there, beside an empty [`KubernetesApi`]. They need no Kubernetes, and can be batched and planned
//! like any other. Use the conversions of this module rather than that nesting.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::store::StoredSecrets;
use super::{
    ApiAction, ApiAnswer, ApiQuery, Change, ChangeResult, KubernetesApi, LogPage, LogQuery, Read,
    ReadResult, StoreEndpoint, TaskConditions,
};

const NO_API: KubernetesApi = KubernetesApi { kubeconfig: String::new(), k3s: None };

/// An instruction that never changes the host. It converts into a [`Read`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum HostQuery {
    /// The state of a node's certificates and keys: [`HostAnswer::CredentialFiles`].
    CredentialFiles {
        /// The node's data directory.
        data_dir: String,
    },
    /// The end of a regular file: [`HostAnswer::FileTail`].
    FileTail {
        /// Absolute path.
        path: String,
        /// The maximum length.
        bytes_max: u32,
    },
    /// Lines of a log: [`HostAnswer::Log`].
    Log(Box<LogQuery>),
    /// The peer URL that a K3s server's etcd database records for its own member:
    /// [`HostAnswer::PeerUrl`].
    K3sPeerUrl {
        /// The absolute path of `server/db/etcd`, or of a backup of it.
        store_dir: String,
    },
    /// The umask with which the executor was started: [`HostAnswer::Umask`].
    LoginUmask,
    /// The form in which a server's datastore holds the Secrets: [`HostAnswer::StoredSecrets`].
    StoredSecrets(StoreEndpoint),
}

/// An instruction that changes the host. It converts into a [`Change`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum HostAction {
    /// Removes a path if it is an empty directory and not a mount point: [`HostAnswer::Done`].
    RemoveEmptyDirectory {
        /// Absolute path.
        path: String,
    },
    /// Sets the peer URL of a K3s server's etcd member. Fails unless it is the only member.
    SetK3sPeerUrl {
        /// K3s's data directory.
        data_dir: String,
        /// The new URL.
        url: String,
    },
    /// Sets the conditions of the next changes, and fails unless they are met: [`HostAnswer::Done`].
    Require(Box<TaskConditions>),
}

/// The result of a [`HostQuery`] or a [`HostAction`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostAnswer {
    /// The action is complete.
    Done,
    /// Each certificate and key, relative to the data directory, and whether it is well-formed.
    CredentialFiles(Vec<(String, bool)>),
    /// The end of the file; `None` if it does not exist.
    FileTail(Option<Bytes>),
    /// The URL; `None` if the database cannot be read.
    PeerUrl(Option<String>),
    /// The lines of the log.
    Log(LogPage),
    /// The permission bits that new files do not get.
    Umask(u32),
    /// The Secrets in the datastore, without their content.
    StoredSecrets(StoredSecrets),
}

impl fmt::Display for HostAction {
    /// Describes the action as a step of a plan.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RemoveEmptyDirectory { path } => write!(f, "remove {path} if it is empty"),
            Self::Require(_) => f.write_str("compare the host with what was read"),
            Self::SetK3sPeerUrl { url, .. } => write!(f, "set the member's peer URL to {url}"),
        }
    }
}

impl From<HostQuery> for Read {
    fn from(query: HostQuery) -> Self {
        Self::Kubernetes { api: NO_API, query: ApiQuery::Host(query) }
    }
}

impl From<HostAction> for Change {
    fn from(action: HostAction) -> Self {
        Self::Kubernetes { api: NO_API, action: ApiAction::Host(action) }
    }
}

impl From<HostAnswer> for ReadResult {
    fn from(answer: HostAnswer) -> Self {
        Self::Kubernetes(ApiAnswer::Host(answer))
    }
}

impl From<HostAnswer> for ChangeResult {
    fn from(answer: HostAnswer) -> Self {
        Self::Kubernetes(ApiAnswer::Host(answer))
    }
}

impl Read {
    /// Returns the query that this read was converted from, if any.
    pub fn host_query(&self) -> Option<&HostQuery> {
        match self {
            Self::Kubernetes { query: ApiQuery::Host(query), .. } => Some(query),
            _ => None,
        }
    }
}

impl Change {
    /// Returns whether playbooks request this on every run, whatever they have read. Such a change
    /// is not reported, and cannot disturb another operator.
    pub fn is_routine(&self) -> bool {
        matches!(self, Self::ReloadUnits)
    }

    /// Returns the conditions that this change sets, if any.
    pub fn conditions(&self) -> Option<&TaskConditions> {
        match self.host_action()? {
            HostAction::Require(conditions) => Some(conditions),
            _ => None,
        }
    }

    /// Returns the action that this change was converted from, if any.
    pub fn host_action(&self) -> Option<&HostAction> {
        match self {
            Self::Kubernetes { action: ApiAction::Host(action), .. } => Some(action),
            _ => None,
        }
    }
}

impl ReadResult {
    /// Returns the answer, if this is the result of a [`HostQuery`].
    pub fn host_answer(&self) -> Option<&HostAnswer> {
        match self {
            Self::Kubernetes(ApiAnswer::Host(answer)) => Some(answer),
            _ => None,
        }
    }
}
