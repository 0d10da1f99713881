//! Selects the snapshots that the retention policy deletes.

use k3sup_rs_protocol::snapshots::{CLOCK_TOLERANCE_S, SnapshotView};

use super::SnapshotName;

/// Like [`expired`], but only usable snapshots count towards `keep`. A damaged one expires with the
/// next intact one. One that is dated after `now_unix_s` stays, and displaces no new snapshot. So
/// does one with a later revision than all that remain, which only seems old because a clock was behind.
pub fn expired_snapshots<'a>(
    snapshots: impl IntoIterator<Item = &'a SnapshotView>,
    base: &str,
    node: &str,
    keep: usize,
    now_unix_s: u64,
) -> Vec<String> {
    let taken = |name: &str| {
        SnapshotName::parse(name).filter(|it| it.is_of(base, node)).map(|it| it.unix_s)
    };
    let is_taken_by =
        |view: &SnapshotView, unix_s| taken(&view.name).is_some_and(|it| it <= unix_s);
    let latest = now_unix_s.saturating_add(CLOCK_TOLERANCE_S);
    let past = snapshots.into_iter().filter(|view| is_taken_by(view, latest));
    let (intact, damaged): (Vec<_>, Vec<_>) = past.partition(|view| view.problem.is_none());
    let mut names = expired(intact.iter().map(|view| view.name.as_str()), base, node, keep);
    let (old, kept): (Vec<&SnapshotView>, Vec<&SnapshotView>) =
        intact.iter().copied().partition(|view| names.contains(&view.name));
    for view in old {
        let peers = kept.iter().filter(|it| it.cluster_id == view.cluster_id);
        if peers.map(|it| it.revision).max().is_some_and(|it| (1..view.revision).contains(&it)) {
            names.retain(|name| *name != view.name);
        }
    }
    if let Some(newest) = names.last().and_then(|name| taken(name)) {
        let older = damaged.iter().filter(|view| is_taken_by(view, newest));
        names.extend(older.map(|view| view.name.clone()));
    }
    names
}

/// Returns the names to delete, oldest first, so that the newest `keep` snapshots of `node` under
/// `base` remain. Snapshots of other nodes or bases are never included. If `keep` is 0, all are
/// kept, as in K3s.
pub fn expired<'a>(
    names: impl IntoIterator<Item = &'a str>,
    base: &str,
    node: &str,
    keep: usize,
) -> Vec<String> {
    if keep == 0 {
        return Vec::new();
    }
    let parsed = names.into_iter().filter_map(|name| Some((SnapshotName::parse(name)?, name)));
    let mut matching: Vec<(u64, &str)> = parsed
        .filter(|(parsed, _)| parsed.is_of(base, node))
        .map(|(parsed, name)| (parsed.unix_s, name))
        .collect();
    matching.sort_unstable();
    matching.truncate(matching.len().saturating_sub(keep));
    matching.into_iter().map(|(_, name)| name.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_snapshot_from_the_future_yields_only_to_a_later_revision() {
        let view = |created_unix_s, revision| SnapshotView {
            revision,
            created_unix_s,
            ..SnapshotView::default()
        };
        let is_misdated = |it: SnapshotView| it.is_misdated(&view(0, 5), std::time::UNIX_EPOCH);
        assert_eq!(
            [view(9000, 4), view(9000, 6), view(9, 4)].map(is_misdated),
            [true, false, false]
        );
    }

    #[test]
    fn keeps_the_newest_and_ignores_other_nodes() {
        let names = [
            "etcd-snapshot-s1-30",
            "etcd-snapshot-s1-9.zip",
            "etcd-snapshot-s1-100",
            "etcd-snapshot-s2-1",
            "etcd-snapshot-extra-s1-1",
            "on-demand-s1-1",
            "etcd-snapshot-s1-30.part",
        ];
        let gone = |keep| expired(names, "etcd-snapshot", "s1", keep);
        assert_eq!(gone(2), ["etcd-snapshot-s1-9.zip"]);
        assert_eq!(gone(1), ["etcd-snapshot-s1-9.zip", "etcd-snapshot-s1-30"]);
        assert_eq!(gone(0), Vec::<String>::new());
        assert_eq!(gone(5), Vec::<String>::new());
    }

    #[test]
    fn damaged_and_future_snapshots_displace_no_good_one() {
        let snapshots = [(1, true), (2, false), (3, false), (4, true), (9000, false)].map(
            |(unix_s, is_damaged)| SnapshotView {
                name: format!("a-s1-{unix_s}"),
                problem: is_damaged.then(|| "truncated".to_owned()),
                ..SnapshotView::default()
            },
        );
        assert_eq!(expired_snapshots(&snapshots, "a", "s1", 1, 5), ["a-s1-2", "a-s1-1"]);
        assert!(expired_snapshots(&snapshots, "a", "s1", 2, 5).is_empty());
    }

    #[test]
    fn a_snapshot_from_a_slow_clock_stays_until_a_later_one_is_taken() {
        let expired = |taken: &[(u64, i64)], now_unix_s| {
            let view = |(unix_s, revision): &(u64, i64)| SnapshotView {
                name: format!("a-s1-{unix_s}"),
                revision: *revision,
                ..SnapshotView::default()
            };
            let snapshots: Vec<_> = taken.iter().map(view).collect();
            expired_snapshots(&snapshots, "a", "s1", 2, now_unix_s)
        };
        for now_unix_s in [5, 8000, 9500] {
            assert!(expired(&[(9000, 1), (9100, 2), (5, 3)], now_unix_s).is_empty());
        }
        assert_eq!(
            expired(&[(9000, 1), (9100, 2), (5, 3), (9500, 4)], 9500),
            ["a-s1-5", "a-s1-9000"]
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

        /// However similar the server and base names are, exactly `keep` snapshots remain, and only
        /// this server's are deleted.
        #[test]
        fn retention_never_deletes_another_servers_snapshots(
            taken in proptest::collection::btree_set((0..3usize, 0..3usize, 0..50u64), 0..60),
            keep in 1..6usize,
        ) {
            let (bases, nodes) = (["a", "a-b", "a-b-b"], ["b", "c", "b-b"]);
            let name = |(base, node, time): &(usize, usize, u64)| {
                SnapshotName::new(bases[*base], nodes[*node], *time, false).to_string()
            };
            let names: Vec<String> = taken.iter().map(name).collect();
            let gone = expired(names.iter().map(String::as_str), "a", "c", keep);
            let own: Vec<&String> = names.iter().filter(|name| name.starts_with("a-c-")).collect();
            prop_assert!(gone.iter().all(|name| own.contains(&name)));
            prop_assert_eq!(own.len() - gone.len(), own.len().min(keep));
        }
    }
}
