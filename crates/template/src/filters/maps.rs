//! Filters on mappings.

use minijinja::value::{Kwargs, Rest, Value, ValueKind};
use minijinja::{Environment, Error};

use super::{FilterArgs, add_filter, defined, invalid, is_list, items_of, type_name};
use crate::limits::{self, DEPTH_MAX};

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "combine", combine);
    add_filter(env, "dict2items", |mapping, args| {
        let key_name = args.text("key_name")?.unwrap_or_else(|| "key".to_owned());
        let value_name = args.text("value_name")?.unwrap_or_else(|| "value".to_owned());
        if mapping.kind() != ValueKind::Map {
            return Err(invalid(format!(
                "dict2items requires a dictionary, not {}",
                type_name(mapping)
            )));
        }
        let pairs = pairs_of(mapping)?.into_iter();
        let item = |(key, value)| {
            Value::from_pairs([(key_name.clone(), key), (value_name.clone(), value)])
        };
        Ok(pairs.map(item).collect())
    });
    add_filter(env, "items2dict", |list, args| {
        let key_name = args.text("key_name")?.unwrap_or_else(|| "key".to_owned());
        let value_name = args.text("value_name")?.unwrap_or_else(|| "value".to_owned());
        if !is_list(list) {
            return Err(invalid(format!("items2dict requires a list, not {}", type_name(list))));
        }
        let mut pairs = Vec::new();
        for item in items_of(list)? {
            let (key, value) =
                (get_key_or_index(&item, &key_name)?, get_key_or_index(&item, &value_name)?);
            if key.is_undefined() || value.is_undefined() {
                return Err(invalid(format!(
                    "an item passed to `items2dict` has no `{key_name}` or no `{value_name}` key"
                )));
            }
            pairs.push((key, value));
        }
        Ok(Value::from_pairs(pairs))
    });
    add_filter(env, "rekey_on_member", rekey);
    add_filter(env, "extract", extract);
    env.add_function("dict", |rest: Rest<Value>, named: Kwargs| {
        dict(FilterArgs::new(rest.0, named))
    });
}

/// Returns the key `name` of a mapping, or that index of a list.
fn get_key_or_index(item: &Value, name: &str) -> Result<Value, Error> {
    match name.parse::<usize>() {
        Ok(index) if item.kind() == ValueKind::Seq => item.get_item_by_index(index),
        _ => item.get_attr(name),
    }
}

/// Implements Python's `dict`, from a mapping or pairs, plus keyword arguments.
fn dict(mut args: FilterArgs) -> Result<Value, Error> {
    let mut pairs = match args.rest().as_slice() {
        [] => Vec::new(),
        [from] => dict_pairs(from)?,
        _ => return Err(invalid("`dict` takes at most one positional argument")),
    };
    pairs.extend(args.all_named()?.into_iter().map(|(name, value)| (Value::from(name), value)));
    Ok(Value::from_pairs(pairs))
}

/// Returns the keys and values of a mapping or of a list of pairs.
pub(crate) fn dict_pairs(from: &Value) -> Result<Vec<(Value, Value)>, Error> {
    if from.kind() == ValueKind::Map {
        return pairs_of(from);
    }
    let pair = |item: Value| match <[Value; 2]>::try_from(items_of(&item)?) {
        Ok(pair) => Ok(pair.into()),
        Err(_) => Err(invalid("expected a mapping or a list of pairs")),
    };
    items_of(from)?.into_iter().map(pair).collect()
}

/// The strategy for merging the lists of two mappings (`list_merge`).
#[derive(Clone, Copy)]
enum ListMerge {
    Replace,
    Keep,
    Append,
    Prepend,
    AppendNew,
    PrependNew,
}

impl ListMerge {
    fn from_name(name: &str) -> Result<Self, Error> {
        Ok(match name {
            "replace" => Self::Replace,
            "keep" => Self::Keep,
            "append" => Self::Append,
            "prepend" => Self::Prepend,
            "append_rp" => Self::AppendNew,
            "prepend_rp" => Self::PrependNew,
            _ => {
                let supported = "replace, keep, append, prepend, append_rp, prepend_rp";
                return Err(invalid(format!(
                    "`list_merge` must be one of {supported}, not `{name}`"
                )));
            }
        })
    }

    fn merge(self, old: &Value, new: &Value) -> Result<Value, Error> {
        let (old, new) = (items_of(old)?, items_of(new)?);
        let without =
            |old: Vec<Value>| old.into_iter().filter(|item| !new.contains(item)).collect();
        let (first, second): (Vec<Value>, Vec<Value>) = match self {
            Self::Replace => (new, Vec::new()),
            Self::Keep => (old, Vec::new()),
            Self::Append => (old, new),
            Self::Prepend => (new, old),
            Self::AppendNew => (without(old), new),
            Self::PrependNew => {
                let old = without(old);
                (new, old)
            }
        };
        limits::collect(first.into_iter().chain(second)).map(Value::from)
    }
}

fn combine(base: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let others = args.rest();
    let recursive = args.flag("recursive", false)?;
    let list_merge =
        ListMerge::from_name(&args.text("list_merge")?.unwrap_or_else(|| "replace".to_owned()))?;
    let mut result: Vec<(Value, Value)> = Vec::new();
    for source in std::iter::once(base).chain(&others) {
        // A list of mappings is merged item by item.
        let mappings = match source.kind() {
            ValueKind::Seq | ValueKind::Iterable => items_of(source)?,
            _ => vec![source.clone()],
        };
        for mapping in mappings.iter().filter(|mapping| !mapping.is_none()) {
            merge(&mut result, mapping, recursive, list_merge, DEPTH_MAX)?;
        }
    }
    Ok(Value::from_pairs(result))
}

fn merge(
    into: &mut Vec<(Value, Value)>,
    from: &Value,
    recursive: bool,
    list_merge: ListMerge,
    depth: usize,
) -> Result<(), Error> {
    let depth = depth
        .checked_sub(1)
        .ok_or_else(|| invalid("a mapping passed to `combine` is nested too deeply"))?;
    for (key, value) in pairs_of(from)? {
        let Some((_, old)) = into.iter_mut().find(|(existing_key, _)| *existing_key == key) else {
            into.push((key, value));
            continue;
        };
        *old = if recursive && old.kind() == ValueKind::Map && value.kind() == ValueKind::Map {
            let mut merged = pairs_of(old)?;
            merge(&mut merged, &value, recursive, list_merge, depth)?;
            Value::from_pairs(merged)
        } else if is_list(old) && is_list(&value) {
            list_merge.merge(old, &value)?
        } else {
            value
        };
    }
    Ok(())
}

/// Returns the keys and values of a mapping.
pub(crate) fn pairs_of(value: &Value) -> Result<Vec<(Value, Value)>, Error> {
    if defined(value)?.kind() != ValueKind::Map {
        return Err(invalid(format!("expected a mapping, found {}", type_name(value))));
    }
    value.try_iter()?.map(|key| value.get_item(&key).map(|item| (key, item))).collect()
}

fn rekey(data: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let key = args.required_text("key")?;
    let overwrite = match args.text("duplicates")?.as_deref() {
        None | Some("error") => false,
        Some("overwrite") => true,
        Some(other) => {
            return Err(invalid(format!("`duplicates` must be error or overwrite, not `{other}`")));
        }
    };
    let items = match data.kind() {
        ValueKind::Map => pairs_of(data)?.into_iter().map(|(_, item)| item).collect(),
        _ => items_of(data)?,
    };
    let mut pairs: Vec<(Value, Value)> = Vec::new();
    for item in items {
        let name = item.get_attr(&key)?;
        if name.is_undefined() {
            return Err(invalid(format!("an item passed to `rekey_on_member` has no key `{key}`")));
        }
        match pairs.iter_mut().find(|(existing_key, _)| *existing_key == name) {
            Some((_, old)) if overwrite => *old = item,
            Some(_) => return Err(invalid(format!("duplicate key `{name}`"))),
            None => pairs.push((name, item)),
        }
    }
    Ok(Value::from_pairs(pairs))
}

/// Implements `extract`, as in `'web1' | extract(hostvars, 'ip')`.
fn extract(item: &Value, args: &mut FilterArgs) -> Result<Value, Error> {
    let container = args.required("container")?;
    let more_keys = args.next("morekeys")?.filter(|more_keys| !more_keys.is_none());
    let more_keys = match more_keys {
        Some(more_keys) if matches!(more_keys.kind(), ValueKind::Seq | ValueKind::Iterable) => {
            items_of(&more_keys)?
        }
        Some(more_keys) => vec![more_keys],
        None => Vec::new(),
    };
    let mut value = container;
    for key in std::iter::once(item).chain(&more_keys) {
        value = value.get_item(key)?;
        if value.is_undefined() {
            break;
        }
    }
    Ok(value)
}
