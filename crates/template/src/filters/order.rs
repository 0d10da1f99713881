//! Filters that order items: `sort`, `dictsort`, `min`, `max` and `groupby`.

use std::cmp::Ordering;
use std::sync::Arc;

use minijinja::value::{Enumerator, Object, ObjectRepr, Value};
use minijinja::{Environment, Error};

use super::{FilterArgs, add_filter, attribute_of, defined, invalid, items_of, pairs_of, tuple};
use crate::limits::Size;
use crate::operators::compare;

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "sort", |list, args| {
        let reverse = args.flag("reverse", false)?;
        let case_sensitive = args.flag("case_sensitive", false)?;
        let attributes = args.text("attribute")?;
        let key = |item: &Value| match &attributes {
            None => Ok(Value::from(vec![sort_key(item, None, case_sensitive)?])),
            Some(paths) => paths
                .split(',')
                .map(|path| sort_key(item, Some(path.trim()), case_sensitive))
                .collect(),
        };
        sort_by_key(items_of(list)?, reverse, key).map(Value::from)
    });
    add_filter(env, "dictsort", |mapping, args| {
        let case_sensitive = args.flag("case_sensitive", false)?;
        let index = match args.text("by")?.as_deref() {
            None | Some("key") => "0",
            Some("value") => "1",
            Some(other) => {
                return Err(invalid(format!("`by` must be key or value, not `{other}`")));
            }
        };
        let pairs =
            pairs_of(mapping)?.into_iter().map(|pair| tuple(Vec::from(<[Value; 2]>::from(pair))));
        let key = |pair: &Value| sort_key(pair, Some(index), case_sensitive);
        sort_by_key(pairs.collect(), args.flag("reverse", false)?, key).map(Value::from)
    });
    add_filter(env, "min", |list, args| extreme(list, args, Ordering::Less));
    add_filter(env, "max", |list, args| extreme(list, args, Ordering::Greater));
    add_filter(env, "groupby", groupby);
}

/// Returns what `item` is compared by: itself or its `attribute`, by default in lower case.
pub(super) fn sort_key(
    item: &Value,
    attribute: Option<&str>,
    case_sensitive: bool,
) -> Result<Value, Error> {
    let key = match attribute {
        Some(path) => super::required_attribute(item, path)?,
        None => defined(item)?.clone(),
    };
    Ok(match key.as_str() {
        Some(text) if !case_sensitive => Value::from(text.to_lowercase()),
        _ => key,
    })
}

/// Sorts `items` stably. Fails if their keys cannot be compared, as in Python.
pub(crate) fn sort_by_key(
    items: Vec<Value>,
    reverse: bool,
    key: impl Fn(&Value) -> Result<Value, Error>,
) -> Result<Vec<Value>, Error> {
    let mut size = Size::default();
    let keyed = items.into_iter().map(|item| {
        let key = key(&item)?;
        size.add_value(&key).map(|()| (key, item))
    });
    let mut keyed: Vec<(Value, Value)> = keyed.collect::<Result<_, Error>>()?;
    // Sorting needs a total order. The engine's agrees with Python's wherever that is defined.
    keyed.sort_by(|(left, _), (right, _)| if reverse { right.cmp(left) } else { left.cmp(right) });
    for ((left, _), (right, _)) in keyed.iter().zip(keyed.iter().skip(1)) {
        compare(left, right)?;
    }
    Ok(keyed.into_iter().map(|(_, item)| item).collect())
}

/// Returns the first item that is `wanted` in relation to all others, or undefined.
fn extreme(list: &Value, args: &mut FilterArgs, wanted: Ordering) -> Result<Value, Error> {
    let case_sensitive = args.flag("case_sensitive", false)?;
    let attribute = args.text("attribute")?;
    let mut best: Option<(Value, Value)> = None;
    for item in items_of(list)? {
        let key = sort_key(&item, attribute.as_deref(), case_sensitive)?;
        match &best {
            Some((best_key, _)) if compare(&key, best_key)? != Some(wanted) => {}
            _ => best = Some((key, item)),
        }
    }
    Ok(best.map_or_default(|(_, item)| item))
}

fn groupby(list: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let attribute = args.required_text("attribute")?;
    let default = args.next("default")?.filter(|default| !default.is_none());
    let case_sensitive = args.flag("case_sensitive", false)?;
    let grouper = |item: &Value| match (&default, attribute_of(item, &attribute)) {
        (Some(default), found) if found.is_undefined() => Ok(default.clone()),
        _ => super::required_attribute(item, &attribute),
    };
    let key = |item: &Value| sort_key(&grouper(item)?, None, case_sensitive);
    let sorted = sort_by_key(items_of(list)?, false, key)?;
    let groups = sorted.chunk_by(|left, right| key(left).ok() == key(right).ok());
    groups
        .filter_map(|items| Some((items.first()?, Value::from(items.to_vec()))))
        .map(|(first, list)| Ok(Value::from_object(Group { grouper: grouper(first)?, list })))
        .collect()
}

/// An item of the result of `groupby`: a pair whose parts also have names.
#[derive(Debug)]
struct Group {
    grouper: Value,
    list: Value,
}

impl Object for Group {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Seq
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        match (key.as_usize(), key.as_str()) {
            (Some(0), _) | (_, Some("grouper")) => Some(self.grouper.clone()),
            (Some(1), _) | (_, Some("list")) => Some(self.list.clone()),
            _ => None,
        }
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Seq(2)
    }
}
