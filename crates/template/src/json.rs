//! Conversions between template values and JSON.

use std::sync::Arc;

use minijinja::value::{Enumerator, Object, Serde, Value, ValueKind};
use minijinja::{Error, ErrorKind};
use serde_json::Value as Json;

use super::filters::time_as_text;
use super::limits::{DEPTH_MAX, Size, descend};
use super::operators::as_float;

/// Converts `json` to a template value.
pub(super) fn from_json(json: &Json) -> Value {
    match json {
        Json::Array(items) => Value::from(items.iter().map(from_json).collect::<Vec<_>>()),
        Json::Object(map) => {
            mapping(map.iter().map(|(key, item)| (key.as_str(), from_json(item))).collect())
        }
        plain => Value::from(Serde(plain)),
    }
}

/// Builds a mapping from `pairs`, preserving their order.
pub(super) fn mapping(pairs: Vec<(&str, Value)>) -> Value {
    let is_number_or_bool = |key: &str| key.parse::<f64>().is_ok() || key.parse::<bool>().is_ok();
    let has_scalar_keys = pairs.iter().any(|(key, _)| is_number_or_bool(key));
    let map = Value::from_pairs(pairs);
    if has_scalar_keys { Value::from_object(ScalarKeyMapping(map)) } else { map }
}

/// A mapping with keys such as `80` or `true`. JSON stores them as strings, but they can also be
/// looked up by their original type.
#[derive(Debug)]
struct ScalarKeyMapping(Value);

impl Object for ScalarKeyMapping {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let key = key.as_str().map_or_else(|| key.to_string().to_lowercase(), str::to_owned);
        self.0.get_attr(&key).ok().filter(|item| !item.is_undefined())
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.0.try_iter().into_iter().flatten().collect())
    }
}

/// Converts `value` to JSON. An undefined part or an excessive size is an error.
pub(super) fn to_json(value: &Value) -> Result<Json, Error> {
    to_json_with_size(value).map(|(json, _)| json)
}

/// Like [`to_json`], but also returns the size of the value.
pub(super) fn to_json_with_size(value: &Value) -> Result<(Json, Size), Error> {
    let mut size = Size::default();
    Ok((convert(value, DEPTH_MAX, &mut size)?, size))
}

fn convert(value: &Value, depth: usize, size: &mut Size) -> Result<Json, Error> {
    size.add_item(value)?;
    match value.kind() {
        ValueKind::Undefined => {
            Err(Error::new(ErrorKind::UndefinedError, "a part of the value is undefined"))
        }
        ValueKind::Seq | ValueKind::Iterable => {
            let depth = descend(depth)?;
            value.try_iter()?.map(|item| convert(&item, depth, size)).collect()
        }
        ValueKind::Map => {
            let depth = descend(depth)?;
            let mut map = serde_json::Map::new();
            for key in value.try_iter()? {
                let name = match convert(&key, depth, size)? {
                    Json::String(name) => name,
                    other => other.to_string(),
                };
                map.insert(name, convert(&value.get_item(&key)?, depth, size)?);
            }
            Ok(Json::Object(map))
        }
        ValueKind::Plain | ValueKind::Invalid => {
            time_as_text(value).map(Json::String).ok_or_else(|| {
                let reason = "the value is not plain data, so it cannot be converted to JSON";
                Error::new(ErrorKind::InvalidOperation, reason)
            })
        }
        ValueKind::Number if as_float(value).is_some_and(|number| !number.is_finite()) => Err(
            Error::new(ErrorKind::InvalidOperation, "infinity and NaN cannot be converted to JSON"),
        ),
        ValueKind::Bytes => Ok(Json::String(value.to_string())),
        _ => serde_json::to_value(value)
            .map_err(|error| Error::new(ErrorKind::BadSerialization, error.to_string())),
    }
}
