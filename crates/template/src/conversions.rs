//! Remembers the lists and mappings that templates have read last, so that a loop over a variable
//! converts it once and not once per item.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use minijinja::value::Value;

use super::vars::Var;

const ENTRIES_MAX: usize = 32;

type Layer = BTreeMap<String, Var>;

struct Conversion {
    /// While this reference exists, the layer is not changed in place and its address is not reused.
    layer: Weak<Layer>,
    name: String,
    value: Option<Value>,
}

thread_local! {
    /// The most recently used first.
    static CONVERSIONS: RefCell<VecDeque<Conversion>> = const { RefCell::new(VecDeque::new()) };
}

/// Returns what `convert` has returned for the variable `name` of `layer`.
pub(super) fn cached(
    layer: &Arc<Layer>,
    name: &str,
    convert: impl FnOnce() -> Option<Value>,
) -> Option<Value> {
    CONVERSIONS.with_borrow_mut(|all| {
        all.retain(|entry| entry.layer.strong_count() > 0);
        let position = all.iter().position(|entry| {
            std::ptr::eq(entry.layer.as_ptr(), Arc::as_ptr(layer)) && entry.name == name
        });
        let entry = position.and_then(|index| all.remove(index)).unwrap_or_else(|| Conversion {
            layer: Arc::downgrade(layer),
            name: name.to_owned(),
            value: convert(),
        });
        let value = entry.value.clone();
        all.push_front(entry);
        all.truncate(ENTRIES_MAX);
        value
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_variable_is_converted_again_only_after_its_layer_has_changed() {
        let (mut layer, count) = (Arc::new(Layer::new()), Cell::new(0));
        let convert = || Some(Value::from(count.replace(count.get() + 1)));
        for item in 0..100 {
            assert_eq!(cached(&layer, "users", convert), Some(Value::from(0)));
            cached(&layer, &format!("item{item}"), || None);
        }
        Arc::make_mut(&mut layer).insert("users".to_owned(), Var::Unknown);
        assert_eq!(cached(&layer, "users", convert), Some(Value::from(1)));
    }
}
