//! Selects the snapshots that the retention policy deletes.

use super::SnapshotName;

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
