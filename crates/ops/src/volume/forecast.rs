//! Answers what a restore onto empty hosts would bring back, for `restore`, `doctor` and the rehearsal.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use k3sup_rs_volumes::{Backup, BackupChoice, Volume};

use super::placement::Placement;

/// The backups of one node.
#[derive(Clone)]
pub(crate) struct Repository {
    pub(crate) node: String,
    /// Whether the inventory has a host for the node. Nothing is restored otherwise.
    pub(crate) has_host: bool,
    /// The backups, oldest first, or the reason why a restore could not read them.
    pub(crate) backups: Result<Vec<Backup>, String>,
}

impl Repository {
    /// Says that the repository may have unused backups that nobody could name.
    pub(crate) fn describe_failure(&self) -> Option<String> {
        let reason = self.backups.as_ref().err()?;
        Some(format!(
            "the repository of {} was not searched for backups that this restore does not use ({reason}); `k3sup-rs volume ls` lists them later",
            self.node
        ))
    }
}

/// A backup, and the node in whose repository it is.
#[derive(Clone, Copy)]
pub(crate) struct Located<'a> {
    pub(crate) node: &'a str,
    pub(crate) backup: &'a Backup,
}

impl Located<'_> {
    fn restore_command(&self) -> String {
        let Self { node, backup: Backup { claim, id, .. } } = self;
        format!("`k3sup-rs volume restore {claim} --from {node} --backup {id} --overwrite`")
    }
}

/// What becomes of the files of one volume.
pub(crate) enum Prospect<'a> {
    /// They return from these backups: one for each node that has the volume.
    Restored(Vec<Located<'a>>),
    OptedOut,
    /// No node that may have it has a repository.
    NoRepository,
    /// Its repository cannot be used, for this reason.
    Unreadable(&'a str),
    NoCompleteBackup,
}

/// A backup that a restore does not use, although it may have data that the restored cluster lacks.
pub(crate) enum Leftover<'a> {
    /// The snapshot does not have its claim.
    Unclaimed(Located<'a>),
    /// The snapshot has its volume, whose claim was deleted.
    Released(Located<'a>),
    /// Its claim has opted out in the snapshot.
    OptedOut(Located<'a>),
    /// No host has the name of its node.
    Homeless(Located<'a>),
    /// It is newer than the claim's last complete backup.
    Incomplete(Located<'a>),
    /// It is the last from before its volume was emptied or shrank.
    Held(Located<'a>),
}

impl fmt::Display for Leftover<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (located, reason, first_step) = match self {
            Self::Unclaimed(it) => (
                it,
                "the snapshot does not have its claim",
                "create the claim again, stop its pods",
            ),
            Self::Released(it) => (
                it,
                "its claim was deleted",
                "remove `claimRef` from the `Released` volume, create the claim again, stop its pods",
            ),
            Self::Homeless(it) => (
                it,
                "the inventory has no host of its node's name",
                "create the claim again on another node, stop its pods",
            ),
            Self::OptedOut(it) => (it, "its claim had opted out", "stop the claim's pods"),
            Self::Incomplete(it) => (it, "it lacks some files", "stop the claim's pods"),
            Self::Held(it) => {
                (it, "it is from before the volume was emptied or shrank", "stop the claim's pods")
            }
        };
        let (backup, command) = (located.backup, located.restore_command());
        write!(
            f,
            "the backup {backup} of {} is NOT RESTORED, because {reason}; to use it, {first_step}, and run {command}",
            backup.claim
        )
    }
}

/// The result of restoring one snapshot.
pub(crate) struct Forecast<'a> {
    /// The snapshot's local volumes.
    pub(crate) volumes: Vec<(&'a Volume, Prospect<'a>)>,
    pub(crate) leftovers: Vec<Leftover<'a>>,
}

impl<'a> Forecast<'a> {
    pub(crate) fn new(
        cluster: &str,
        snapshot: &'a Placement,
        repositories: &'a [Repository],
        choice: &BackupChoice,
    ) -> Self {
        let local = || snapshot.volumes.iter().filter(|it| it.is_local_and_bound());
        let (mut volumes, mut leftovers) = (Vec::new(), Vec::new());
        let homes: Vec<_> = repositories.iter().map(|it| (it, snapshot.on(&it.node))).collect();
        for volume in local() {
            let homes = homes.iter().filter(|(_, all)| all.iter().any(|it| it.name == volume.name));
            let (mut chosen, mut otherwise) = (Vec::new(), Prospect::NoRepository);
            for (Repository { node, has_host, backups }, _) in homes {
                if !has_host || volume.is_excluded {
                    let leftover = if *has_host { Leftover::OptedOut } else { Leftover::Homeless };
                    let backup =
                        choice.select(backups.as_deref().unwrap_or_default(), cluster, volume);
                    leftovers.extend(backup.map(|backup| leftover(Located { node, backup })));
                    continue;
                }
                let backups = match backups {
                    Ok(backups) => backups,
                    Err(reason) => {
                        otherwise = Prospect::Unreadable(reason);
                        continue;
                    }
                };
                if matches!(otherwise, Prospect::NoRepository) {
                    otherwise = Prospect::NoCompleteBackup;
                }
                let backup = choice.select(backups, cluster, volume);
                chosen.extend(backup.map(|backup| Located { node, backup }));
                leftovers.extend(passed_over(node, backups, volume, backup));
            }
            volumes.push(match (volume.is_excluded, chosen.is_empty()) {
                (true, _) => (volume, Prospect::OptedOut),
                (false, true) => (volume, otherwise),
                (false, false) => (volume, Prospect::Restored(chosen)),
            });
        }
        for Repository { node, backups, .. } in repositories {
            let backups = backups.as_deref().unwrap_or_default();
            let unclaimed = newest_unclaimed(cluster, backups, &local().collect::<Vec<_>>());
            leftovers.extend(unclaimed.map(|backup| {
                let is_released = snapshot.volumes.iter().any(|it| backup.is_of(it));
                let located = Located { node, backup };
                if is_released { Leftover::Released(located) } else { Leftover::Unclaimed(located) }
            }));
        }
        Self { volumes, leftovers }
    }
}

/// Returns the backups of `volume` that may be better than the `chosen` one.
fn passed_over<'a>(
    node: &'a str,
    backups: &'a [Backup],
    volume: &Volume,
    chosen: Option<&Backup>,
) -> Vec<Leftover<'a>> {
    let newest = backups.iter().rfind(|it| it.is_of(volume));
    let incomplete = newest.filter(|it| !it.is_complete);
    let held = backups.iter().filter(|it| chosen.is_some_and(|new| new.holds.contains(&it.id)));
    let incomplete = incomplete.map(|backup| Leftover::Incomplete(Located { node, backup }));
    held.map(|backup| Leftover::Held(Located { node, backup })).chain(incomplete).collect()
}

/// Returns the best backup of each claim's name, unless the latest backup under that name is of one
/// of `volumes`. Those of other clusters, such as a drill, count only if `cluster` has none.
pub(super) fn newest_unclaimed<'a>(
    cluster: &str,
    backups: &'a [Backup],
    volumes: &[&Volume],
) -> impl Iterator<Item = &'a Backup> + use<'a> {
    let has_own = backups.iter().any(|it| it.cluster == cluster);
    let (mut best, mut claimed) = (BTreeMap::<&str, &Backup>::new(), BTreeSet::new());
    for backup in backups.iter().rev().filter(|it| !has_own || it.cluster == cluster) {
        if volumes.iter().any(|it| backup.is_of(it)) {
            claimed.insert(&backup.claim);
        } else if !claimed.contains(&backup.claim) {
            let entry = best.entry(&backup.claim).or_insert(backup);
            if !entry.is_complete && backup.is_complete {
                *entry = backup;
            }
        }
    }
    best.into_values()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use serde_json::{from_value, json};

    use super::*;

    fn volume(name: &str, node: &str) -> Volume {
        let on_node =
            json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": [node] });
        let affinity = json!([{ "matchExpressions": [on_node] }]);
        from_value(json!({ "claim": name, "claim_uid": name, "name": name, "path": "/v", "affinity": affinity })).unwrap()
    }

    fn backup(id: &str, claim: &str, uid: &str, is_complete: bool) -> Backup {
        let time: u64 = id.parse().unwrap();
        from_value(json!({
            "id": id, "created_unix_s": time, "cluster": "c", "claim": claim, "claim_uid": uid, "is_complete": is_complete,
        }))
        .unwrap()
    }

    #[test]
    fn every_volume_has_a_prospect_and_every_unused_backup_with_other_data_is_named() {
        let names = [("db", "a"), ("queue", "a"), ("redone", "a"), ("far", "b"), ("gone", "c")];
        let snapshot = Placement {
            volumes: names.map(|it| volume(it.0, it.1)).into(),
            ..Placement::default()
        };
        let mut shrunk = backup("3", "db", "db", true);
        shrunk.holds = vec!["2".to_owned()];
        let backups = vec![
            backup("1", "db", "an earlier claim", true),
            backup("2", "db", "db", true),
            shrunk,
            backup("4", "queue", "queue", false),
            backup("5", "redone", "redone", true),
            backup("6", "redone", "a later claim", true),
            backup("7", "late", "late", true),
            backup("8", "late", "late", false),
        ];
        let repositories = [
            ("a", Ok(backups)),
            ("b", Err("it is on b".to_owned())),
            ("c", Ok(vec![backup("9", "gone", "gone", true)])),
        ]
        .map(|(node, backups)| Repository {
            node: node.to_owned(),
            has_host: node != "c",
            backups,
        });
        let forecast = Forecast::new("c", &snapshot, &repositories, &BackupChoice::Newest);
        let prospects = forecast.volumes.iter().map(|(_, prospect)| match prospect {
            Prospect::Restored(all) => all[0].backup.id.as_str(),
            Prospect::Unreadable(reason) => reason,
            Prospect::NoCompleteBackup => "none",
            Prospect::NoRepository | Prospect::OptedOut => "no repository",
        });
        assert_eq!(
            prospects.collect::<Vec<_>>(),
            ["3", "none", "5", "it is on b", "no repository"]
        );
        let failures: Vec<_> =
            repositories.iter().filter_map(Repository::describe_failure).collect();
        assert_matches!(&failures[..], [it] if it.contains("of b was not searched"),
            "{failures:?}");
        let leftovers = forecast.leftovers.iter().map(|it| match it {
            Leftover::Held(it) => format!("held {}", it.backup.id),
            Leftover::Incomplete(it) => format!("incomplete {}", it.backup.id),
            Leftover::Homeless(it) => format!("homeless {}", it.backup.id),
            Leftover::OptedOut(it) => format!("opted out {}", it.backup.id),
            Leftover::Unclaimed(it) | Leftover::Released(it) => {
                format!("unclaimed {}", it.backup.id)
            }
        });
        assert_eq!(
            leftovers.collect::<Vec<_>>(),
            ["held 2", "incomplete 4", "homeless 9", "unclaimed 7", "unclaimed 6"]
        );
    }
}
