//! Decides which releases `up` leaves alone: those that are installed once, and those that a tool
//! has upgraded since their entry last changed.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use k3sup_rs_protocol::ApiError;

use super::history::State;
use super::{Releases, name_of};
use crate::client::retry;
use crate::manifests::ledger::Ledger;
use crate::manifests::listing::CONCURRENCY;
use crate::manifests::takeover::{Takeovers, release_warning};
use crate::rollouts::pending;

impl Releases<'_> {
    /// Fills `current`, `managed` and `takeovers`.
    pub(super) async fn select_managed(&mut self) -> Result<(), ApiError> {
        let (client, set) = (self.client, self.set);
        if set.releases.is_empty() {
            return Ok(());
        }
        let names: Vec<_> = set.releases.iter().map(name_of).collect();
        let reads: Vec<_> = names.iter().map(|name| self.history(name)).collect();
        let histories: Vec<_> = stream::iter(reads).buffered(CONCURRENCY).try_collect().await?;
        let mut is_due = false;
        for (release, history) in set.releases.iter().zip(&histories) {
            let is_current = history.state(release) == State::Current;
            self.current.extend(is_current.then(|| name_of(release)));
            is_due |= release.install_once || !is_current;
        }
        let takeovers = retry(|| Takeovers::read_if_relevant(client, is_due)).await?;
        for (release, history) in set.releases.iter().zip(histories) {
            let (name, tool) = (name_of(release), takeovers.of(&release.namespace, &release.name));
            let is_managed = if release.install_once {
                if !history.exists() {
                    takeovers.of_objects(&release.namespace, &release.name).is_none()
                } else if history.is_ours() && tool.is_none() {
                    // The entry stays correctable until what `up` has installed serves.
                    history.deployed_revision().is_none()
                        || retry(|| pending::read(client)).await?.contains(&name.to_string())
                } else {
                    false
                }
            } else if let Some(tool) = tool {
                self.takeovers.push(release_warning(&name.to_string(), tool));
                !history.exists() || history.is_ours() || !history.has_entry(release)
            } else {
                true
            };
            self.managed.extend(is_managed.then_some(release));
        }
        Ok(())
    }

    /// Returns `ledger` with the marks of the inventory's releases.
    pub(super) fn marked(&self, mut ledger: Ledger) -> Ledger {
        for release in &self.set.releases {
            if let Some(entry) = ledger.entry_mut(&name_of(release)) {
                entry.set_install_once(release.install_once);
            }
        }
        ledger
    }
}
