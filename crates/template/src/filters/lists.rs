//! List filters: set operations and combinations.

use minijinja::value::{Value, ValueKind};
use minijinja::{Environment, Error};

use super::order::sort_key;
use super::value_set::ValueSet;
use super::{
    FilterArgs, add_filter, defined, invalid, is_list, items_of, pairs_of, text_of, tuple,
    type_name,
};
use crate::limits::{self, DEPTH_MAX, Size};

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
        let right = ValueSet::from_iter(other(args)?);
        Ok(as_set(distinct(filter_items(items_of(left)?, |item| right.contains(item)))))
    });
    add_filter(env, "difference", |left, args| {
        let right = ValueSet::from_iter(other(args)?);
        Ok(as_set(distinct(filter_items(items_of(left)?, |item| !right.contains(item)))))
    });
    add_filter(env, "symmetric_difference", |left, args| {
        let (left, right) = (items_of(left)?, other(args)?);
        let sets = [&left, &right].map(|items| ValueSet::from_iter(items.clone()));
        let is_in_one = |item: &Value| !sets.iter().all(|set| set.contains(item));
        let all = filter_items([left, right].concat(), is_in_one);
        Ok(as_set(distinct(all)))
    });
    add_filter(env, "flatten", |list, args| {
        Size::of(list)?;
        let levels = args.size("levels")?.unwrap_or(DEPTH_MAX);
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
        let repeat = count(args, "repeat")?.unwrap_or(1);
        limits::check_items(lists.len().saturating_mul(repeat))?;
        product(&lists.iter().cycle().take(lists.len() * repeat).collect::<Vec<_>>())
    });
    add_filter(env, "permutations", |list, args| {
        let items = items_of(list)?;
        Ok(tuples(permute(&items, count(args, "r")?.unwrap_or(items.len()), false)?))
    });
    add_filter(env, "combinations", |list, args| {
        let length = count(args, "r")?.ok_or_else(|| invalid("the argument `r` is missing"))?;
        Ok(tuples(permute(&items_of(list)?, length, true)?))
    });
    add_filter(env, "zip", |list, args| zip(list, args, false));
    add_filter(env, "zip_longest", |list, args| zip(list, args, true));
    add_filter(env, "subelements", subelements);
}

/// Takes an optional argument that must not be negative.
fn count(args: &mut FilterArgs, name: &str) -> Result<Option<usize>, Error> {
    let count = args.integer(name)?.map(usize::try_from).transpose();
    count.map_err(|_| invalid(format!("the argument `{name}` must not be negative")))
}

/// Takes the second list of a set operation.
fn other(args: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    items_of(&args.required("b")?)
}

fn filter_items(items: Vec<Value>, predicate: impl Fn(&Value) -> bool) -> Vec<Value> {
    items.into_iter().filter(predicate).collect()
}

/// Removes duplicates, keeping the first occurrence of each item.
fn distinct(mut items: Vec<Value>) -> Vec<Value> {
    let mut seen = ValueSet::default();
    items.retain(|item| seen.insert(item.clone()));
    items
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
    let mut seen = ValueSet::default();
    let mut unique_items = Vec::new();
    for item in items_of(list)? {
        let key = sort_key(&item, attribute.as_deref(), case_sensitive)?;
        if seen.insert(key) {
            unique_items.push(item);
        }
    }
    Ok(Value::from(unique_items))
}

/// Appends the flattened `list` to `flat`. With `skip_nulls`, nulls are dropped, as in Ansible.
fn flatten(
    flat: &mut Vec<Value>,
    list: &Value,
    levels: usize,
    skip_nulls: bool,
) -> Result<(), Error> {
    for item in items_of(list)? {
        let is_null = defined(&item)?.is_none() || matches!(item.as_str(), Some("None" | "null"));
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
    lists.into_iter().map(tuple).collect()
}

fn too_many_items() -> Error {
    invalid(format!("the list of combinations has more than {ITEMS_MAX} items"))
}

fn product(lists: &[&Vec<Value>]) -> Result<Value, Error> {
    let length = lists.iter().fold(1_usize, |length, list| length.saturating_mul(list.len()));
    if length > ITEMS_MAX {
        return Err(too_many_items());
    }
    limits::check_items(length.saturating_mul(lists.len()))?;
    // The index of a combination is a number whose digits are the indexes of its items.
    let combination = |mut index: usize| {
        let mut items = Vec::with_capacity(lists.len());
        for list in lists.iter().rev() {
            items.extend(list.get(index % list.len()).cloned());
            index /= list.len();
        }
        items.reverse();
        items
    };
    Ok(tuples((0..length).map(combination).collect()))
}

/// Returns all permutations of `length` of the `items`. With `ordered`, returns only those that
/// preserve the order (combinations).
pub(crate) fn permute(
    items: &[Value],
    length: usize,
    ordered: bool,
) -> Result<Vec<Vec<Value>>, Error> {
    if length > items.len() {
        return Ok(Vec::new());
    }
    let mut all: Vec<Vec<usize>> = vec![Vec::new()];
    for position in 0..length {
        // A combination must leave enough items for its remaining positions.
        let end = if ordered { items.len() - (length - position - 1) } else { items.len() };
        let mut extended = Vec::new();
        for chosen in &all {
            let first = if ordered { chosen.last().map_or(0, |last| last + 1) } else { 0 };
            for index in (first..end).filter(|index| !chosen.contains(index)) {
                extended.push(chosen.iter().copied().chain([index]).collect());
            }
            if extended.len() > ITEMS_MAX {
                return Err(too_many_items());
            }
            limits::check_items(extended.len() * (position + 1))?;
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
    let has_other_length = |list: &Vec<Value>| Some(list.len()) != lists.first().map(Vec::len);
    if !longest && args.flag("strict", false)? && lists.iter().any(has_other_length) {
        return Err(invalid("the lists passed to `zip` have different lengths"));
    }
    Ok(tuples(zip_lists(&lists, longest, &fill_value)?))
}

/// Zips `lists`, to the length of the shortest or, with `longest`, of the longest.
pub(crate) fn zip_lists(
    lists: &[Vec<Value>],
    longest: bool,
    fill_value: &Value,
) -> Result<Vec<Vec<Value>>, Error> {
    let lengths = lists.iter().map(Vec::len);
    let length = if longest { lengths.max() } else { lengths.min() }.unwrap_or(0);
    let item = |list: &Vec<Value>, index: usize| list.get(index).unwrap_or(fill_value).clone();
    limits::check_items(length.saturating_mul(lists.len()))?;
    Ok((0..length).map(|index| lists.iter().map(|list| item(list, index)).collect()).collect())
}

fn subelements(value: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let path = args.required("subelements")?;
    let skip_missing = args.flag("skip_missing", false)?;
    let path: Vec<String> = match path.as_str() {
        Some(path) => path.split('.').map(str::to_owned).collect(),
        None if is_list(&path) => items_of(&path)?.iter().map(text_of).collect::<Result<_, _>>()?,
        None => return Err(invalid("subelements must be a list or a string")),
    };
    let elements = match value.kind() {
        ValueKind::Map => pairs_of(value)?.into_iter().map(|(_, item)| item).collect(),
        _ if is_list(value) => items_of(value)?,
        _ => {
            return Err(invalid(
                "the input of `subelements` must be a list or mapping of mappings",
            ));
        }
    };
    Ok(tuples(
        subelement_pairs(&elements, &path, skip_missing)?.into_iter().map(Vec::from).collect(),
    ))
}

/// Pairs each element with each item of its list at `path`.
pub(crate) fn subelement_pairs(
    elements: &[Value],
    path: &[String],
    skip_missing: bool,
) -> Result<Vec<[Value; 2]>, Error> {
    let mut pairs = Vec::new();
    'elements: for element in elements {
        let mut list = element.clone();
        for key in path {
            if defined(&list)?.kind() != ValueKind::Map && !(skip_missing && list.is_none()) {
                let found = type_name(&list);
                return Err(invalid(format!(
                    "the key before `{key}` should point to a dictionary, not {found}"
                )));
            }
            list = list.get_attr(key)?;
            match (list.is_undefined(), skip_missing) {
                (false, _) => {}
                (true, true) => continue 'elements,
                (true, false) => {
                    return Err(invalid(format!("could not find '{key}' key in iterated item")));
                }
            }
        }
        if !is_list(&list) {
            let (path, found) = (path.join("."), type_name(&list));
            return Err(invalid(format!("the key `{path}` should point to a list, not {found}")));
        }
        pairs.extend(items_of(&list)?.into_iter().map(|item| [element.clone(), item]));
        limits::check_items(pairs.len() * 2)?;
    }
    Ok(pairs)
}
