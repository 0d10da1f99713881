//! Saves, lists, verifies, transfers and removes the snapshots of a cluster, on its servers and in S3.

mod bundle_key;
mod event;
mod fetch;
mod list;
mod push;
mod remove;
mod reply;
mod save;
mod settings;
mod stores;

pub use bundle_key::KeySource;
pub use event::SnapshotEvent;
pub use fetch::{FetchRequest, fetch};
pub use list::{SnapshotList, VerifySelection, list, verify};
pub use push::{PushOutcome, PushRequest, push};
pub use remove::{PruneRequest, RemoveOutcome, prune, remove};
pub(crate) use reply::NewSnapshot;
pub use save::{SaveOutcome, SaveRequest, SaveTarget, describe_saved, save};
pub use settings::{SnapshotSettings, settings};
pub use stores::{S3, StoredSnapshot};
