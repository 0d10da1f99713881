//! Describes a backup, and decides which one is restored.

use chrono::DateTime;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use crate::Volume;
use crate::json::{items, number, text};

/// The tag that a backup gets once restic has read every file. restic also saves one that lacks some.
pub(crate) const COMPLETE: &str = "complete";

/// The start of a tag with the ID of a backup that must not expire.
pub(crate) const HOLDS: &str = "holds=";

/// The tag of a backup with which the user has accepted the losses so far.
pub(crate) const RELEASES: &str = "releases";

/// One snapshot of restic.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Backup {
    /// restic's short ID.
    pub id: String,
    /// The start, in seconds since the Unix epoch.
    pub created_unix_s: u64,
    /// The total size of the files.
    pub bytes: u64,
    /// The number of files.
    pub files: u64,
    /// Whether every file was read.
    pub is_complete: bool,
    /// Whether the claim's command ran first.
    pub has_dump: bool,
    /// The name of the cluster.
    pub cluster: String,
    /// The claim, as `namespace/name`.
    pub claim: String,
    /// The IDs of the last backups from before the volume was emptied or shrank sharply. They do not
    /// expire while the newest backup holds them.
    pub holds: Vec<String>,
    pub(crate) releases: bool,
    /// Its [`Self::position`], if an earlier backup has a later date because a clock was wrong.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) order: Option<u64>,
    /// The ID that it had before it was tagged.
    #[serde(skip)]
    pub(crate) original: String,
    pub(crate) claim_uid: String,
    pub(crate) volume: String,
    /// The installation that wrote it. A restored copy of a node has the same name and claims.
    pub(crate) writer: String,
    /// The directory, without links.
    pub(crate) path: String,
    /// The mount point that held the directory, escaped like a URL.
    pub(crate) mount: String,
}

impl Backup {
    pub(crate) fn from_snapshot(snapshot: &Json) -> Self {
        let tags = || items(snapshot, "/tags").iter().filter_map(Json::as_str);
        let tag =
            |prefix| tags().find_map(|it| it.strip_prefix(prefix)).unwrap_or_default().to_owned();
        let time = DateTime::parse_from_rfc3339(text(snapshot, "/time")).unwrap_or_default();
        Self {
            id: format!("{:.8}", text(snapshot, "/id")),
            created_unix_s: time.timestamp().unsigned_abs(),
            bytes: number(snapshot, "/summary/total_bytes_processed"),
            files: number(snapshot, "/summary/total_files_processed"),
            is_complete: tags().any(|it| it == COMPLETE),
            has_dump: tag("mode=") == "dump",
            cluster: tag("cluster="),
            claim: tag("claim="),
            holds: tags().filter_map(|it| it.strip_prefix(HOLDS)).map(str::to_owned).collect(),
            releases: tags().any(|it| it == RELEASES),
            order: tag("order=").parse().ok(),
            original: format!(
                "{:.8}",
                text(
                    snapshot,
                    if snapshot.get("original").is_some() { "/original" } else { "/id" }
                )
            ),
            claim_uid: tag("uid="),
            volume: tag("volume="),
            writer: tag("writer="),
            path: text(snapshot, "/paths/0").to_owned(),
            mount: tag("mount="),
        }
    }

    pub(crate) fn tags(&self) -> String {
        let Self { cluster, claim, claim_uid, volume, writer, mount, .. } = self;
        let mode = if self.has_dump { "dump" } else { "live" };
        let order = self.order.map_or_default(|it| format!(",order={it}"));
        format!(
            "cluster={cluster},claim={claim},uid={claim_uid},volume={volume},writer={writer},mount={mount},mode={mode}{order}"
        )
    }

    /// Returns a number that grows with each backup of a repository. It is the date, while that does too.
    pub(crate) fn position(&self) -> u64 {
        self.created_unix_s.max(self.order.unwrap_or_default())
    }

    /// Returns whether `other` is the same backup, before or after it got more tags.
    pub(crate) fn is_twin_of(&self, other: &Self) -> bool {
        self.original == other.original
    }

    /// Returns whether this is a backup of `volume`. A restored namespace has new UIDs.
    pub fn is_of(&self, volume: &Volume) -> bool {
        self.claim_uid == volume.claim_uid
            || (self.claim == volume.claim && self.volume == volume.name)
    }
}

impl std::fmt::Display for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let time =
            DateTime::from_timestamp(self.created_unix_s.cast_signed(), 0).unwrap_or_default();
        write!(f, "{} of {}", self.id, time.format("%FT%TZ"))
    }
}

/// The rule that selects one of a volume's backups.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupChoice {
    /// The newest complete one.
    #[default]
    Newest,
    /// The same, or else that of an earlier claim with the same name.
    NewestByName,
    /// The complete one that is nearest to this time, in seconds since the Unix epoch.
    Nearest(u64),
    /// The one with this ID, of whichever claim.
    Id(String),
}

impl BackupChoice {
    /// Selects among `backups`, which start with the oldest. Those of another cluster, such as a drill,
    /// count only if `cluster` has none.
    pub fn select<'a>(
        &self,
        backups: &'a [Backup],
        cluster: &str,
        volume: &Volume,
    ) -> Option<&'a Backup> {
        let is_candidate = |it: &&Backup| match self {
            Self::Id(id) => id.starts_with(&it.id),
            Self::NewestByName => it.is_complete && it.claim == volume.claim,
            Self::Newest | Self::Nearest(_) => it.is_complete && it.is_of(volume),
        };
        let rank = |it: &&Backup| (it.cluster != cluster, !it.is_of(volume), self.distance(it));
        backups.iter().rev().filter(is_candidate).min_by_key(rank)
    }

    /// Returns how far `backup` is from the wanted time.
    pub(crate) fn distance(&self, backup: &Backup) -> u64 {
        if let Self::Nearest(time) = self {
            backup.created_unix_s.abs_diff(*time)
        } else {
            u64::MAX - backup.position()
        }
    }
}

/// Returns the [`Backup::order`] that a backup which starts at `now_unix_s` needs to follow all `older` ones.
pub(crate) fn order_after(older: &[Backup], now_unix_s: u64) -> Option<u64> {
    let last = older.iter().map(Backup::position).max()?;
    (last > now_unix_s).then(|| last.saturating_add(1))
}

/// Puts `backups` into the order in which they were taken.
pub(crate) fn sort(backups: &mut [Backup]) {
    backups.sort_by_key(|it| (it.position(), it.created_unix_s));
}

/// Leaves out the untagged originals of complete backups, which an append-only repository keeps.
pub(crate) fn drop_twins(backups: &mut Vec<Backup>) {
    let complete: Vec<_> = backups.iter().filter(|it| it.is_complete).cloned().collect();
    backups.retain(|it| it.is_complete || !complete.iter().any(|other| other.is_twin_of(it)));
}

/// Returns the name under which another host's backups appear, if it claims to be this node of `cluster`.
pub(crate) fn rival_of(cluster: &str) -> String {
    format!("{cluster} (another host)")
}

/// Marks the backups that another host has written since `writer` began. That host is this one's
/// replacement, or belongs to a drill which has kept the cluster's name.
pub(crate) fn mark_rivals(backups: &mut [Backup], cluster: &str, writer: &str) {
    let later = backups.iter_mut().skip_while(|it| it.writer != writer);
    for backup in later.filter(|it| it.writer != writer && it.cluster == cluster) {
        backup.cluster = rival_of(cluster);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn backup(time: u64, cluster: &str, is_complete: bool) -> Backup {
        let (id, cluster) = (time.to_string(), cluster.to_owned());
        Backup {
            id,
            created_unix_s: time,
            writer: cluster.clone(),
            cluster,
            is_complete,
            ..Backup::default()
        }
    }

    pub(crate) fn history() -> [Backup; 4] {
        [
            backup(10, "live", true),
            backup(20, "live", true),
            backup(30, "live", false),
            backup(40, "drill", true),
        ]
    }

    #[test]
    fn the_last_backup_is_the_newest_whatever_the_clock_has_shown() {
        let mut all = vec![backup(1000, "predecessor", true)];
        for time in [2000, 5, 2010, 9000, 2020, 2030] {
            all.push(Backup { order: order_after(&all, time), ..backup(time, "live", true) });
            sort(&mut all);
            let newest = BackupChoice::Newest.select(&all, "live", &Volume::default());
            assert_eq!(newest.unwrap().created_unix_s, time);
        }
        let orders: Vec<_> = all.iter().map(|it| it.order).collect();
        assert_eq!(orders, [None, None, Some(2001), None, None, Some(9001), Some(9002)]);
        assert!(all[2].tags().ends_with(",order=2001") && !all[1].tags().contains("order"));
    }

    #[test]
    fn neither_an_incomplete_backup_nor_that_of_a_drill_is_selected() {
        let selected = |choice: BackupChoice, cluster| {
            choice.select(&history(), cluster, &Volume::default()).unwrap().created_unix_s
        };
        assert_eq!(selected(BackupChoice::Newest, "live"), 20);
        assert_eq!(selected(BackupChoice::Nearest(14), "live"), 10);
        assert_eq!(selected(BackupChoice::Newest, "renamed"), 40);
        assert_eq!(selected(BackupChoice::Id("30".to_owned()), "live"), 30);
    }
}
