//! Backs up and restores the local volumes of one node with restic.
//!
//! This crate is internal to k3sup-rs. Programs use `k3sup_rs::ops` and `k3sup_rs::types`.
//!
//! `volume` and `history` are pure, and the control node uses them too, as it does `control_node`. The
//! other modules run on the node, in its [service](serve) or for one [`Request`]. Each node has a repository of its own, so it
//! cannot read the volumes of another, and never competes for a lock.

mod attributes;
mod backup;
mod config;
mod control_node;
mod directory;
mod download;
mod extract;
mod history;
mod kubernetes;
mod repository;
mod request;
mod restic;
mod restore;
mod retention;
mod service;
mod state;
mod storage;
mod volume;

pub use config::{Config, Mount, Settings};
pub use control_node::{HostFile, RepositoryReader};
pub use extract::Extraction;
pub use history::{Backup, BackupChoice};
pub use repository::{inspect, open};
pub use request::Request;
pub use restore::{Comparison, Restoration, RestoreOptions, RestoreResult};
pub use service::serve;
pub use state::{NodeState, VolumeState};
pub use storage::{Server, Storage};
pub use volume::Volume;

/// An error is a message for the user, which crosses the connection to the control node as text.
type Result<T> = std::result::Result<T, String>;

fn now_unix_s() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Returns a function that describes an I/O error at `path`.
fn at(path: &std::path::Path) -> impl Fn(std::io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

/// Reads Kubernetes' and restic's JSON, in which an absent field is empty.
mod json {
    pub(crate) use k3sup_rs_kube::json::{items, text};
    use serde_json::Value as Json;

    pub(crate) fn number(object: &Json, pointer: &str) -> u64 {
        object.pointer(pointer).and_then(Json::as_u64).unwrap_or_default()
    }

    pub(crate) fn annotation<'a>(object: &'a Json, key: &str) -> Option<&'a str> {
        object.pointer("/metadata/annotations")?.get(key)?.as_str()
    }
}
