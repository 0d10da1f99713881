//! Counts the keys of a store and their sizes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::Serialize;

use crate::Contents;

/// The number and size of the keys in one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Usage {
    /// The kind, namespace or key prefix.
    pub name: String,
    /// The number of keys.
    pub count: u64,
    /// The size of the keys and their current values.
    pub bytes: u64,
}

/// The use of a store. Each list starts with its largest group.
#[derive(Clone, Debug, Serialize)]
pub struct Summary {
    /// The objects by kind.
    pub kinds: Vec<Usage>,
    /// The objects by namespace. Cluster-scoped objects are under the empty name.
    pub namespaces: Vec<Usage>,
    /// The keys that are not Kubernetes objects, by prefix.
    pub other_keys: Vec<Usage>,
}

/// Summarizes all of `contents`, or the objects of one `namespace`.
pub fn summarize(contents: &Contents, namespace: Option<&str>) -> Summary {
    let objects = contents.select(namespace, None);
    let namespaces = objects.iter().map(|it| (namespace.unwrap_or(&it.namespace), it.bytes));
    let other_pairs = contents.other_pairs.iter().filter(|_| namespace.is_none());
    let other_keys = other_pairs.map(|(key, value)| {
        (String::from_utf8_lossy(prefix(key)), (key.len() + value.len()) as u64)
    });
    Summary {
        kinds: total(objects.iter().map(|object| (&object.kind, object.bytes))),
        namespaces: total(namespaces),
        other_keys: total(other_keys),
    }
}

/// Returns the first directory of `key`, or the first two below `/registry/`. A key that is in no
/// directory has the empty prefix.
fn prefix(key: &[u8]) -> &[u8] {
    let depth = if key.starts_with(b"/registry/") { 2 } else { 1 };
    let slashes = key.iter().enumerate().skip(1).filter(|(_, byte)| **byte == b'/');
    let end = slashes.take(depth).last().map_or(0, |(position, _)| position + 1);
    key.get(..end).unwrap_or_default()
}

fn total<K: Ord + ToString>(sizes: impl Iterator<Item = (K, u64)>) -> Vec<Usage> {
    let mut groups = BTreeMap::<K, (u64, u64)>::new();
    for (group, size) in sizes {
        let (count, bytes) = groups.entry(group).or_default();
        *count += 1;
        *bytes += size;
    }
    let groups = groups.into_iter();
    let mut usages: Vec<_> = groups
        .map(|(name, (count, bytes))| Usage { name: name.to_string(), count, bytes })
        .collect();
    usages.sort_by_key(|usage| Reverse(usage.bytes));
    usages
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Keyring;

    #[test]
    fn other_keys_are_grouped_by_prefix_with_the_largest_first() {
        let keys = ["/a/1", "/a/2/3", "/registry/ranges/ports", "plain"];
        let pairs = keys.map(|key| (key.into(), "value".into())).to_vec();
        let summary = summarize(&Contents::new(pairs, Keyring::default()), None);
        let rows: Vec<_> =
            summary.other_keys.iter().map(|it| (&*it.name, it.count, it.bytes)).collect();
        assert_eq!(rows, [("/registry/ranges/", 1, 27), ("/a/", 2, 20), ("", 1, 10)]);
    }
}
