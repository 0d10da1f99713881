//! The operations behind the commands.
//!
//! An operation takes a [`Context`] and a typed request, and returns a typed result or a
//! [`Failure`](crate::types::Failure), which has a message, hints and an exit code. It never prints,
//! prompts or exits the process: progress and questions go to the context's [`Observer`]. Operations
//! need a Tokio runtime, and their futures are not `Send`.
//!
//! # Bring a cluster up
//!
//! [`RunOptions`] holds what the global flags would, and [`Silent`] discards all progress.
//!
//! ```no_run
//! use k3sup_rs::ops::up::{ClientCredentials, up};
//! use k3sup_rs::ops::{Context, RunOptions, Silent};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let context = &Context::new(RunOptions::new("inventory.yaml"), Silent);
//! if let Some(ClientCredentials::Kubeconfig(path)) = up(context).await?.credentials {
//!     println!("export KUBECONFIG={}", path.display());
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Read its status
//!
//! ```no_run
//! use k3sup_rs::ops::status::{ensure_writable, status};
//!
//! # async fn example(context: &k3sup_rs::ops::Context) -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = status(context).await?;
//! for node in cluster.nodes.iter().filter(|node| !node.ready) {
//!     println!("{} is not ready", node.name);
//! }
//! // Fails if the store has no leader, or has an alarm.
//! ensure_writable(context, &cluster)?;
//! # Ok(())
//! # }
//! ```
//!
//! # Save and list snapshots
//!
//! ```no_run
//! use k3sup_rs::ops::snapshot::{self, SaveRequest, SaveTarget};
//!
//! # async fn example(context: &k3sup_rs::ops::Context) -> Result<(), Box<dyn std::error::Error>> {
//! let request = SaveRequest { name: "nightly".to_owned(), target: SaveTarget::Any };
//! snapshot::save(context, &request).await?;
//! for stored in snapshot::list(context).await?.snapshots {
//!     println!("{} on {}", stored.view.name, stored.place);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Restore the newest snapshot
//!
//! A destructive operation asks [`Observer::confirm`] first, unless `assume_yes` is set.
//!
//! ```no_run
//! use k3sup_rs::ops::restore::{RestoreRequest, restore};
//!
//! # async fn example(context: &k3sup_rs::ops::Context) -> Result<(), Box<dyn std::error::Error>> {
//! let confirmed = context.with_options(|options| options.assume_yes = true);
//! let outcome = restore(&confirmed, &RestoreRequest::new("latest")).await?;
//! println!("{outcome:?}");
//! # Ok(())
//! # }
//! ```

pub use k3sup_rs_core::risk::Risk;
pub use k3sup_rs_ops::{Context, Observer, Preflight, RunOptions, Silent};

/// Writes an inventory for a running K3s cluster.
pub mod adopt {
    pub use k3sup_rs_ops::adopt::{AdoptOutcome, AdoptRequest, adopt};
}

/// Lists and rotates certificates and CAs.
pub mod certificate {
    pub use k3sup_rs_ops::certificate::{
        CaRotation, CertificateListing, RotateCaRequest, list, rotate, rotate_ca,
    };
}

/// Compacts and defragments the store.
pub mod defrag {
    pub use k3sup_rs_ops::defrag::{Defrag, DefragOutcome, DefragRequest};
}

/// Fetches the kubeconfig.
pub mod kubeconfig {
    pub use k3sup_rs_ops::kubeconfig::{Kubeconfig, KubeconfigRequest, get};
}

/// Reads the logs of the nodes.
pub mod logs {
    pub use k3sup_rs_ops::logs::{LogEntry, LogsRequest, logs};
}

/// Restarts nodes, and reboots and upgrades their hosts.
pub mod maintenance {
    pub use k3sup_rs_ops::maintenance::{
        OsUpgradeRequest, RebootRequest, reboot, restart, upgrade_os,
    };
}

/// Removes and replaces nodes.
pub mod membership {
    pub use k3sup_rs_ops::membership::{
        RemoveOutcome, ReplaceOutcome, ReplaceRequest, remove, replace,
    };
}

/// Runs a playbook.
pub mod playbook_run {
    pub use k3sup_rs_ops::playbook_run::{
        PlaybookOutcome, PlaybookRun, PlaybookStart, Purpose, ensure_success,
    };
}

/// Stops and starts the whole cluster.
pub mod power {
    pub use k3sup_rs_ops::power::{StopRequest, start, stop};
}

/// Checks new hosts, and diagnoses a cluster.
pub mod preflight {
    pub use k3sup_rs_ops::preflight::{PreflightRequest, doctor, preflight};
}

/// Renders a file as a host would get it.
pub mod render {
    pub use k3sup_rs_ops::render::{HostFile, RenderRequest, render};
}

/// Uninstalls the nodes.
pub mod reset {
    pub use k3sup_rs_ops::reset::reset;
}

/// Restores the cluster from a snapshot, or recovers its quorum.
pub mod restore {
    pub use k3sup_rs_ops::restore::{
        RecoverRequest, RestoreEvent, RestoreOutcome, RestoreRequest, recover, restore, resume,
        rollback, undo_upgrade,
    };

    /// Restores the objects of one namespace while the cluster runs.
    pub mod namespace {
        pub use k3sup_rs_ops::restore::namespace::{NamespaceRequest, NamespaceRestore, prepare};
    }
}

/// Encrypts the Secrets at rest.
pub mod secrets_encrypt {
    pub use k3sup_rs_ops::secrets_encrypt::{EncryptionReport, enable, rotate_keys, status};
}

/// Saves, lists, checks, transfers and deletes snapshots.
pub mod snapshot {
    pub use k3sup_rs_ops::snapshot::{
        DiffRequest, FetchRequest, KeySource, PruneRequest, PushOutcome, PushRequest, Rehearsal,
        RehearsalRequest, RemoveOutcome, SaveOutcome, SaveRequest, SaveTarget, ShowRequest,
        SnapshotAccess, SnapshotContent, SnapshotDiff, SnapshotEvent, SnapshotList,
        VerifySelection, diff, fetch, list, prune, push, rehearse, remove, save, show, verify,
    };
}

/// Reads the cluster's state.
pub mod status {
    pub use k3sup_rs_ops::status::{ensure_writable, status};
}

/// Shows and rotates the join token.
pub mod token {
    pub use k3sup_rs_ops::token::{TokenRotation, rotate, show};
}

/// Creates a cluster, or applies the inventory to it.
pub mod up {
    pub use k3sup_rs_ops::up::{ClientCredentials, UpOutcome, up};
}

/// Upgrades the nodes.
pub mod upgrade {
    pub use k3sup_rs_ops::upgrade::{FollowUp, UpgradeRequest, upgrade};
}

/// Runs a failure drill.
pub mod verify {
    pub use k3sup_rs_ops::verify::{VerifyOutcome, VerifyRequest, verify};
}

/// Lists, backs up and restores local volumes.
pub mod volume {
    pub use k3sup_rs_ops::volume::{
        BackupRequest, VolumeList, VolumeRestoreRequest, backup, list, restore,
    };
}
