//! The key ranges of permissions.

use super::{Access, Permission};
use crate::store::types::KeyRange;

/// The range end that means unbounded.
const OPEN: &[u8] = &[0];

/// Returns whether a range is valid for a permission: its key is not empty, and its end, if any, is
/// after the key.
pub(super) fn is_valid(range: &KeyRange) -> bool {
    !range.key.is_empty() && (range.end.is_empty() || range.end == OPEN || range.key < range.end)
}

/// Returns the first key of a range and its exclusive end, or `None` if unbounded.
fn bounds(range: &KeyRange) -> (&[u8], Option<Vec<u8>>) {
    let end = if range.end.is_empty() {
        // A single key: the range ends at its immediate successor.
        Some([&range.key[..], OPEN].concat())
    } else if range.end == OPEN {
        None
    } else {
        Some(range.end.to_vec())
    };
    (&range.key, end)
}

/// Returns whether the permissions together allow `access` to all keys of `range`.
pub(super) fn cover<'a>(
    permissions: impl Iterator<Item = &'a Permission>,
    access: Access,
    range: &KeyRange,
) -> bool {
    let mut granted: Vec<_> = permissions
        .filter(|granted| granted.access == access || granted.access == Access::ReadWrite)
        .map(|granted| bounds(&granted.range))
        .collect();
    granted.sort_unstable();
    let (first, last) = bounds(range);
    let mut reached = first.to_vec();
    for (start, end) in granted {
        if start > reached.as_slice() {
            return false;
        }
        match (end, &last) {
            (None, _) => return true,
            (Some(end), Some(last)) if end >= *last => return true,
            (Some(end), _) => reached = reached.max(end),
        }
    }
    false
}
