//! Saves, lists, verifies, transfers and removes the snapshots of a cluster, on its servers and in S3,
//! and shows, compares and rehearses their contents.

mod bundle_key;
mod contents;
mod error;
mod event;
mod fetch;
pub(crate) mod file;
mod keys;
pub(crate) mod lineage;
mod list;
mod live;
mod push;
pub(crate) mod reader;
mod rehearsal;
mod remove;
pub(crate) mod s3_checks;
pub(crate) mod s3_folder;
pub mod s3_probe;
pub(crate) mod safety;
mod save;
pub(crate) mod selection;
mod settings;
pub(crate) mod stores;
pub(crate) mod token;

pub use bundle_key::KeySource;
pub use contents::{DiffRequest, ShowRequest, SnapshotContent, SnapshotDiff, diff, show};
pub use event::SnapshotEvent;
pub(crate) use fetch::latest_in_s3;
pub use fetch::{FetchRequest, fetch};
pub use list::{SnapshotList, VerifySelection, list, verify};
pub use push::{PushOutcome, PushRequest, push};
pub use reader::{SnapshotAccess, SnapshotOrigin};
pub use rehearsal::{KindCount, Rehearsal, RehearsalReport, RehearsalRequest, rehearse};
pub use remove::{PruneRequest, RemoveOutcome, prune, remove};
pub(crate) use save::{Copies, save_as_step, save_copies};
pub use save::{SaveOutcome, SaveRequest, SaveTarget, describe_saved, save};
pub(crate) use settings::SettingError;
pub use settings::{SnapshotSettings, settings};
pub use stores::{S3, StoredSnapshot};
