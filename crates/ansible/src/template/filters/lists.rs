//! List filters: set operations and combinations.

use minijinja::value::{Tuple, Value, ValueKind};
use minijinja::{Environment, Error};

use super::{FilterArgs, add_filter, invalid, items_of, pairs_of, text_of};

/// The maximum nesting depth that `flatten` follows.
const DEPTH_MAX: usize = 64;

/// The maximum length of a list of combinations.
const ITEMS_MAX: usize = 100_000;

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "unique", unique);
    add_filter(env, "union", |left, args| {
        let mut all = items_of(left)?;
        all.extend(other(args)?);
        Ok(as_set(distinct(all)))
    });
    add_filter(env, "intersect", |left, args| {
        let right = other(args)?;
        Ok(as_set(distinct(filter_items(items_of(left)?, |item| right.contains(item)))))
    });
    add_filter(env, "difference", |left, args| {
        let right = other(args)?;
        Ok(as_set(distinct(filter_items(items_of(left)?, |item| !right.contains(item)))))
    });
    add_filter(env, "symmetric_difference", |left, args| {
        let (left, right) = (items_of(left)?, other(args)?);
        let mut all = filter_items(left.clone(), |item| !right.contains(item));
        all.extend(filter_items(right, |item| !left.contains(item)));
        Ok(as_set(distinct(all)))
    });
    add_filter(env, "flatten", |list, args| {
        let levels = args
            .integer("levels")?
            .map_or(DEPTH_MAX, |levels| usize::try_from(levels).unwrap_or(0));
        let skip_nulls = args.flag("skip_nulls", true)?;
        let mut flat = Vec::new();
        flatten(&mut flat, list, levels.min(DEPTH_MAX), skip_nulls)?;
        Ok(Value::from(flat))
    });
    add_filter(env, "product", |list, args| {
        let mut lists = vec![items_of(list)?];
        for other in args.rest() {
            lists.push(items_of(&other)?);
        }
        product(&lists)
    });
    add_filter(env, "permutations", |list, args| {
        let length = args.integer("r")?;
        let items = items_of(list)?;
        let length = length.and_then(|length| usize::try_from(length).ok()).unwrap_or(items.len());
        Ok(tuples(permute(&items, length, false)?))
    });
    add_filter(env, "combinations", |list, args| {
        let length = args
            .required("r")?
            .as_usize()
            .ok_or_else(|| invalid("the argument `r` of `combinations` must be an integer"))?;
        Ok(tuples(permute(&items_of(list)?, length, true)?))
    });
    add_filter(env, "zip", |list, args| zip(list, args, false));
    add_filter(env, "zip_longest", |list, args| zip(list, args, true));
    add_filter(env, "subelements", subelements);
}

/// Takes the second list of a set operation.
fn other(args: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    items_of(&args.required("b")?)
}

fn filter_items(items: Vec<Value>, predicate: impl Fn(&Value) -> bool) -> Vec<Value> {
    items.into_iter().filter(predicate).collect()
}

/// Removes duplicates, keeping the first occurrence of each item.
pub(in crate::template) fn distinct(items: Vec<Value>) -> Vec<Value> {
    let mut unique_items: Vec<Value> = Vec::with_capacity(items.len());
    for item in items {
        if !unique_items.contains(&item) {
            unique_items.push(item);
        }
    }
    unique_items
}

/// Orders `items` like the Python set that Ansible builds. Small integers are sorted in such a set.
/// The order of other items is arbitrary there, and is preserved here.
fn as_set(mut items: Vec<Value>) -> Value {
    if items.iter().all(Value::is_integer) {
        items.sort();
    }
    Value::from(items)
}

fn unique(list: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let case_sensitive = args.flag("case_sensitive", false)?;
    let attribute = args.text("attribute")?;
    let mut seen: Vec<Value> = Vec::new();
    let mut unique_items = Vec::new();
    for item in items_of(list)? {
        let mut key = match &attribute {
            Some(path) => attribute_of(&item, path)?,
            None => item.clone(),
        };
        if !case_sensitive && let Some(text) = key.as_str() {
            key = Value::from(text.to_lowercase());
        }
        if !seen.contains(&key) {
            seen.push(key);
            unique_items.push(item);
        }
    }
    Ok(Value::from(unique_items))
}

/// Resolves a dotted path such as `a.b.0` in `value`.
pub(in crate::template) fn attribute_of(value: &Value, path: &str) -> Result<Value, Error> {
    path.split('.').try_fold(value.clone(), |value, part| match part.parse::<usize>() {
        Ok(index) if value.kind() != ValueKind::Map => value.get_item(&Value::from(index)),
        _ => value.get_attr(part),
    })
}

/// Appends the flattened `list` to `flat`. With `skip_nulls`, nulls are dropped, as in Ansible.
fn flatten(
    flat: &mut Vec<Value>,
    list: &Value,
    levels: usize,
    skip_nulls: bool,
) -> Result<(), Error> {
    for item in items_of(list)? {
        let is_null = item.is_none() || matches!(item.as_str(), Some("None" | "null"));
        match item.kind() {
            _ if is_null && skip_nulls => {}
            ValueKind::Seq | ValueKind::Iterable if levels > 0 => {
                flatten(flat, &item, levels - 1, skip_nulls)?;
            }
            _ => flat.push(item),
        }
    }
    Ok(())
}

fn tuples(lists: Vec<Vec<Value>>) -> Value {
    lists.into_iter().map(|list| Value::from(Tuple::new(list))).collect()
}

fn too_many_items() -> Error {
    invalid(format!("the list of combinations has more than {ITEMS_MAX} items"))
}

fn product(lists: &[Vec<Value>]) -> Result<Value, Error> {
    let mut all: Vec<Vec<Value>> = vec![Vec::new()];
    for list in lists {
        if all.len().saturating_mul(list.len()) > ITEMS_MAX {
            return Err(too_many_items());
        }
        let extended = all.iter().flat_map(|start| {
            list.iter().map(move |item| start.iter().chain([item]).cloned().collect())
        });
        all = extended.collect();
    }
    Ok(tuples(all))
}

/// Returns all permutations of `length` of the `items`. With `ordered`, returns only those that
/// preserve the order (combinations).
pub(in crate::template) fn permute(
    items: &[Value],
    length: usize,
    ordered: bool,
) -> Result<Vec<Vec<Value>>, Error> {
    let mut all: Vec<Vec<usize>> = vec![Vec::new()];
    for _ in 0..length {
        let mut extended = Vec::new();
        for chosen in &all {
            let first = if ordered { chosen.last().map_or(0, |last| last + 1) } else { 0 };
            for index in (first..items.len()).filter(|index| !chosen.contains(index)) {
                extended.push(chosen.iter().copied().chain([index]).collect());
            }
            if extended.len() > ITEMS_MAX {
                return Err(too_many_items());
            }
        }
        all = extended;
    }
    let values =
        |indexes: Vec<usize>| indexes.into_iter().filter_map(|index| items.get(index).cloned());
    Ok(all.into_iter().map(|indexes| values(indexes).collect()).collect())
}

fn zip(list: &Value, args: &mut FilterArgs, longest: bool) -> Result<Value, Error> {
    let mut lists = vec![items_of(list)?];
    for other in args.rest() {
        lists.push(items_of(&other)?);
    }
    let fill_value =
        if longest { args.next("fillvalue")? } else { None }.unwrap_or_else(|| Value::from(()));
    Ok(tuples(zip_lists(&lists, longest, &fill_value)))
}

/// Zips `lists`, to the length of the shortest or, with `longest`, of the longest.
pub(in crate::template) fn zip_lists(
    lists: &[Vec<Value>],
    longest: bool,
    fill_value: &Value,
) -> Vec<Vec<Value>> {
    let lengths = lists.iter().map(Vec::len);
    let length = if longest { lengths.max() } else { lengths.min() }.unwrap_or(0);
    let item = |list: &Vec<Value>, index: usize| list.get(index).unwrap_or(fill_value).clone();
    (0..length).map(|index| lists.iter().map(|list| item(list, index)).collect()).collect()
}

fn subelements(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let path = args.required("subelements")?;
    let skip_missing = args.flag("skip_missing", false)?;
    let path = match path.as_str() {
        Some(path) => path.to_owned(),
        None => items_of(&path)?.iter().map(text_of).collect::<Result<Vec<_>, _>>()?.join("."),
    };
    let elements = match value.kind() {
        ValueKind::Map => pairs_of(value)?.into_iter().map(|(_, item)| item).collect(),
        _ => items_of(value)?,
    };
    Ok(tuples(subelement_pairs(elements, &path, skip_missing)?))
}

/// Pairs each element with each item of its list at `path`.
pub(in crate::template) fn subelement_pairs(
    elements: Vec<Value>,
    path: &str,
    skip_missing: bool,
) -> Result<Vec<Vec<Value>>, Error> {
    let mut pairs = Vec::new();
    for element in elements {
        let list = attribute_of(&element, path).unwrap_or_default();
        if list.is_undefined() {
            if skip_missing {
                continue;
            }
            return Err(invalid(format!("an item passed to `subelements` has no key `{path}`")));
        }
        if !matches!(list.kind(), ValueKind::Seq | ValueKind::Iterable) {
            return Err(invalid(format!("`{path}` must be a list, found a {}", list.kind())));
        }
        pairs.extend(items_of(&list)?.into_iter().map(|item| vec![element.clone(), item]));
    }
    Ok(pairs)
}
