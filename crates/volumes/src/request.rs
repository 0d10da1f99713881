//! The requests of the control node.

use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use crate::backup::{self, Consent, Scope};
use crate::restic::Restic;
use crate::{
    Backup, Config, NodeState, RestoreOptions, Result, Storage, Volume, extract, repository,
    restore, service,
};

/// A request to a node. It comes with its configuration, so it works before the node is installed.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Returns the [`NodeState`].
    State,
    /// Returns the [`Backup`]s in the repository, or null if there is none.
    List,
    /// Returns the [`Storage`].
    Storage,
    /// Returns a [`NodeState`] with the volumes that were tried.
    Backup {
        /// The claims; all if there are none.
        claims: Vec<String>,
        /// Accepts an emptied volume, another disk and a lost repository.
        force: bool,
        /// Lets the backups expire that these claims hold.
        #[serde(default)]
        release: bool,
        /// First reads all data in the repository, since a new backup would refer to damaged data too.
        #[serde(default)]
        verify: bool,
    },
    /// Returns a list of [`crate::Restoration`]s.
    Restore(Vec<Volume>, RestoreOptions),
    /// Returns the [`crate::Extraction`] of a path in a backup's volume.
    Extract(Box<Backup>, String),
}

impl Request {
    /// Carries the request out, and returns its response.
    pub async fn handle(&self, config: &Config) -> Result<Json> {
        Ok(match self {
            Self::State => {
                let mut state = NodeState::read(config);
                state
                    .problems
                    .extend((!service::is_running(config)).then(|| service::STOPPED.to_owned()));
                json!(state)
            }
            Self::List => json!(repository::list(&Restic { config, lock: None }).await?),
            Self::Storage => json!(Storage::of(config).await?),
            Self::Backup { claims, force, release, verify } => {
                if *verify {
                    repository::verify(config).await?;
                }
                let scope = if claims.is_empty() { Scope::All } else { Scope::Claims(claims) };
                let mut state =
                    backup::run(config, scope, Consent { force: *force, release: *release })
                        .await?;
                if state.is_damaged && !verify {
                    state.is_damaged = repository::verify(config).await != Ok(false);
                }
                for volume in state.volumes.iter_mut().filter(|_| state.is_damaged) {
                    volume.failure.get_or_insert_with(|| NodeState::DAMAGE.to_owned());
                }
                json!(state)
            }
            Self::Extract(backup, path) => json!(extract::run(config, backup, path).await?),
            Self::Restore(volumes, options) => json!(restore::run(config, volumes, options).await?),
        })
    }
}
