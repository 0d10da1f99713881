//! The key ranges of permissions.

use super::{Access, Permission};
use crate::store::types::KeyRange;

/// The range end that means unbounded.
const UNBOUNDED_END: &[u8] = &[0];

/// Returns whether a range is valid for a permission: its key is not empty, and its end, if any, is
/// after the key.
pub(super) fn is_valid(range: &KeyRange) -> bool {
    !range.key.is_empty()
        && (range.end.is_empty() || range.end == UNBOUNDED_END || range.key < range.end)
}

/// Returns the first key of a range and its exclusive end, or `None` if unbounded.
fn bounds(range: &KeyRange) -> (&[u8], Option<Vec<u8>>) {
    let end = if range.end.is_empty() {
        // A single key: the range ends at its immediate successor.
        Some([&range.key[..], UNBOUNDED_END].concat())
    } else if range.end == UNBOUNDED_END {
        None
    } else {
        Some(range.end.to_vec())
    };
    (&range.key, end)
}

/// Returns whether the permissions together allow `access` to all keys of `range`.
pub(super) fn covers<'a>(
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
    let mut covered_until = first.to_vec();
    for (start, end) in granted {
        if start > covered_until.as_slice() {
            return false;
        }
        match (end, &last) {
            (None, _) => return true,
            (Some(end), Some(last)) if end >= *last => return true,
            (Some(end), _) => covered_until = covered_until.max(end),
        }
    }
    false
}
