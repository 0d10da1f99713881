//! Mutable lists and mappings for templates: `{% set found = [] %}{% set _ = found.append(x) %}`.

use std::sync::Arc;

use minijinja::value::{Enumerator, Kwargs, Object, ObjectRepr, Value, ValueKind, from_args};
use minijinja::{Error, ErrorKind, State};
use parking_lot::Mutex;

use super::filters::{FilterArgs, dict_pairs, invalid, items_of, pairs_of, sort_by_key};
use super::limits::{self, Size};

/// The maximum depth to which nested values are made mutable.
const DEPTH_MAX: usize = 16;

/// Returns a mutable copy of a list or mapping, including the nested ones.
pub(super) fn to_mutable(value: &Value) -> Result<Value, Error> {
    limits::charge(Size::of(value)?.bytes())?;
    to_mutable_within(value, DEPTH_MAX)
}

fn to_mutable_within(value: &Value, levels: usize) -> Result<Value, Error> {
    let is_mutable = value.downcast_object_ref::<MutableList>().is_some()
        || value.downcast_object_ref::<MutableMapping>().is_some();
    let convert_child = |item: &Value| to_mutable_within(item, levels - 1);
    Ok(match value.kind() {
        _ if is_mutable || levels == 0 || value.is_tuple() => value.clone(),
        ValueKind::Map if value.len().is_some() => {
            let pairs =
                pairs_of(value)?.into_iter().map(|(key, item)| Ok((key, convert_child(&item)?)));
            Value::from_object(MutableMapping(Mutex::new(pairs.collect::<Result<_, Error>>()?)))
        }
        ValueKind::Seq | ValueKind::Iterable => {
            let items = items_of(value)?.iter().map(convert_child).collect::<Result<_, _>>()?;
            Value::from_object(MutableList(Mutex::new(items)))
        }
        _ => value.clone(),
    })
}

#[derive(Debug)]
struct MutableList(Mutex<Vec<Value>>);

fn resolve_index(index: i64, length: usize) -> Option<usize> {
    let from_end = || length.checked_sub(usize::try_from(index.unsigned_abs()).ok()?);
    usize::try_from(index).ok().or_else(from_end)
}

impl Object for MutableList {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Seq
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let items = self.0.lock();
        items.get(resolve_index(key.as_i64()?, items.len())?).cloned()
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Seq(self.0.lock().len())
    }

    fn call_method(
        self: &Arc<Self>,
        _: &mut State<'_, '_>,
        method: &str,
        args: &[Value],
    ) -> Result<Value, Error> {
        // The added value may be this list itself, so read it before taking the lock.
        let added = match method {
            "append" => vec![to_mutable(from_args::<(&Value,)>(args)?.0)?],
            "extend" => items_of(&to_mutable(from_args::<(&Value,)>(args)?.0)?)?,
            "insert" => vec![to_mutable(from_args::<(i64, &Value)>(args)?.1)?],
            "sort" => {
                let (named,): (Kwargs,) = from_args(args)?;
                let mut args = FilterArgs::new(Vec::new(), named);
                let reverse = args.flag("reverse", false)?;
                args.finish()?;
                let items = self.0.lock().clone();
                let sorted = sort_by_key(items, reverse, |item| Ok(item.clone()))?;
                *self.0.lock() = sorted;
                return Ok(Value::from(()));
            }
            "reverse" | "clear" => from_args::<()>(args).map(|()| Vec::new())?,
            _ => Vec::new(),
        };
        let mut items = self.0.lock();
        let length = items.len();
        limits::check_items(length + added.len())?;
        match method {
            "append" | "extend" => items.extend(added),
            "insert" => {
                let (index, _): (i64, &Value) = from_args(args)?;
                let index = resolve_index(index, length).unwrap_or(0).min(length);
                items.splice(index..index, added);
            }
            "pop" => {
                let (index,): (Option<i64>,) = from_args(args)?;
                let index =
                    resolve_index(index.unwrap_or(-1), length).filter(|index| *index < length);
                return index
                    .map(|index| items.remove(index))
                    .ok_or_else(|| invalid("cannot pop: the list has no such item"));
            }
            "remove" => {
                let (item,): (&Value,) = from_args(args)?;
                let index = items.iter().position(|existing| existing == item);
                items.remove(
                    index
                        .ok_or_else(|| invalid("cannot remove the item: it is not in the list"))?,
                );
            }
            "reverse" => items.reverse(),
            "clear" => items.clear(),
            _ => return Err(Error::from(ErrorKind::UnknownMethod)),
        }
        Ok(Value::from(()))
    }
}

#[derive(Debug)]
struct MutableMapping(Mutex<Vec<(Value, Value)>>);

impl MutableMapping {
    fn insert(&self, key: Value, value: &Value) -> Result<(), Error> {
        limits::charge(Size::of(&key)?.bytes())?;
        let value = to_mutable(value)?;
        let mut pairs = self.0.lock();
        match pairs.iter_mut().find(|(existing, _)| *existing == key) {
            Some((_, old)) => *old = value,
            None => pairs.push((key, value)),
        }
        Ok(())
    }
}

impl Object for MutableMapping {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let pairs = self.0.lock();
        pairs.iter().find(|(existing, _)| existing == key).map(|(_, value)| value.clone())
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.0.lock().iter().map(|(key, _)| key.clone()).collect())
    }

    fn call_method(
        self: &Arc<Self>,
        _: &mut State<'_, '_>,
        method: &str,
        args: &[Value],
    ) -> Result<Value, Error> {
        match method {
            "update" => {
                let (other, named): (Option<&Value>, Kwargs) = from_args(args)?;
                let names: Vec<String> = named.args().map(str::to_owned).collect();
                for (key, value) in other.map(dict_pairs).transpose()?.unwrap_or_default() {
                    self.insert(key, &value)?;
                }
                for name in names {
                    self.insert(Value::from(name.as_str()), &named.get::<Value>(&name)?)?;
                }
                Ok(Value::from(()))
            }
            "setdefault" => {
                let (key, value): (&Value, Option<Value>) = from_args(args)?;
                if let Some(old) = self.get_value(key) {
                    return Ok(old);
                }
                let value = to_mutable(&value.unwrap_or_else(|| Value::from(())))?;
                self.insert(key.clone(), &value)?;
                Ok(value)
            }
            "pop" => {
                let (key, default): (&Value, Option<Value>) = from_args(args)?;
                let mut pairs = self.0.lock();
                match pairs.iter().position(|(existing, _)| existing == key) {
                    Some(index) => Ok(pairs.remove(index).1),
                    None => {
                        default.ok_or_else(|| invalid("cannot pop: the mapping has no such key"))
                    }
                }
            }
            "clear" => {
                self.0.lock().clear();
                Ok(Value::from(()))
            }
            _ => Err(Error::from(ErrorKind::UnknownMethod)),
        }
    }
}
