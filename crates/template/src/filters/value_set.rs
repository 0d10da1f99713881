//! A hash set of template values. The engine's own hash of a mapping depends on the order of its keys,
//! although its equality does not.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use minijinja::value::{DynObject, Value, ValueKind};

use crate::scope::is_lazy;

/// The levels of a value that its hash covers.
const DEPTH_MAX: usize = 4;

#[derive(Default)]
pub(super) struct ValueSet(HashSet<Member>);

impl ValueSet {
    /// Returns whether `value` is new.
    pub(super) fn insert(&mut self, value: Value) -> bool {
        self.0.insert(Member(value))
    }

    pub(super) fn contains(&self, value: &Value) -> bool {
        self.0.contains(&Member(value.clone()))
    }
}

impl FromIterator<Value> for ValueSet {
    fn from_iter<I: IntoIterator<Item = Value>>(values: I) -> Self {
        Self(values.into_iter().map(Member).collect())
    }
}

#[derive(PartialEq, Eq)]
struct Member(Value);

impl Hash for Member {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(digest(&self.0, DEPTH_MAX));
    }
}

fn digest(value: &Value, depth: usize) -> u64 {
    let mut hasher = DefaultHasher::new();
    match value.kind() {
        ValueKind::Seq | ValueKind::Iterable if depth > 0 => {
            for item in value.try_iter().into_iter().flatten() {
                hasher.write_u64(digest(&item, depth - 1));
            }
        }
        ValueKind::Map if depth > 0 && !is_lazy(value) => {
            let pairs = value.as_object().and_then(DynObject::try_iter_pairs).into_iter().flatten();
            let digests = pairs.map(|(_, item)| digest(&item, depth - 1));
            hasher.write_u64(digests.fold(0, u64::wrapping_add));
        }
        _ if value.as_object().is_some() => {}
        _ => value.hash(&mut hasher),
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::json::from_json;

    #[test]
    fn equal_values_are_one_member_and_others_have_other_hashes() {
        let one = from_json(&json!({ "a": 1, "b": [true, "x"] }));
        let reordered = from_json(&json!({ "b": [true, "x"], "a": 1.0 }));
        assert!(ValueSet::from_iter([one]).contains(&reordered));
        let user = |uid| digest(&from_json(&json!({ "user": { "uid": uid } })), DEPTH_MAX);
        assert_eq!((0..1000).map(user).collect::<HashSet<_>>().len(), 1000);
    }
}
