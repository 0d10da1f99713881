//! Deserializes module arguments with Ansible's type coercion. Strings from templates or old
//! playbooks are converted to the requested type: `"yes"` to a boolean, `"5"` to a number, `a, b`
//! to a list.

use serde::de::value::StringDeserializer;
use serde::de::{Error as _, IntoDeserializer, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};
use serde_json::Value as Json;

pub(super) use self::nested::Error;
use self::nested::{Entries, Items};

mod nested;

/// A JSON value that is coerced to the requested type when deserialized.
pub(super) struct CoercingDeserializer(pub(super) Json);

impl CoercingDeserializer {
    fn into_string(self) -> String {
        match self.0 {
            Json::String(text) => text,
            Json::Number(number) => number.to_string(),
            Json::Null => String::new(),
            other => k3sup_rs_template::python_text(&other),
        }
    }

    fn into_items(self) -> Result<Items, Error> {
        Ok(Items::new(match self.0 {
            Json::Array(items) => items,
            Json::String(text) if text.trim().is_empty() => Vec::new(),
            Json::String(text) => text.split(',').map(|word| word.trim().into()).collect(),
            Json::Null => Vec::new(),
            Json::Object(_) => return Err(Error::custom("must be a list")),
            single => vec![single],
        }))
    }

    fn into_entries(self) -> Result<Entries, Error> {
        let map = match self.0 {
            Json::Object(map) => Some(map),
            Json::String(text) => serde_json::from_str(&text).ok(),
            _ => None,
        };
        map.map(Entries::new).ok_or_else(|| Error::custom("must be a mapping"))
    }

    fn as_bool(&self) -> Option<bool> {
        match &self.0 {
            Json::Bool(value) => Some(*value),
            Json::Number(number) => match number.as_f64() {
                Some(1.0) => Some(true),
                Some(0.0) => Some(false),
                _ => None,
            },
            Json::String(text) => match text.trim().to_ascii_lowercase().as_str() {
                "y" | "yes" | "on" | "1" | "true" | "t" | "1.0" => Some(true),
                "n" | "no" | "off" | "0" | "false" | "f" | "0.0" => Some(false),
                _ => None,
            },
            _ => None,
        }
    }

    fn as_integer(&self) -> Option<i64> {
        match &self.0 {
            Json::Number(number) => number.as_i64().or_else(|| {
                // In a template, `4 / 2` yields a float.
                let number = number.as_f64()?;
                format!("{number}").parse().ok()
            }),
            Json::String(text) => text.trim().parse().ok(),
            _ => None,
        }
    }
}

/// Implements the integer methods. The visitor reports values that are out of its range.
macro_rules! deserialize_integers {
    ($($method:ident)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            match self.as_integer() {
                Some(number) => match u64::try_from(number) {
                    Ok(number) => visitor.visit_u64(number),
                    Err(_) => visitor.visit_i64(number),
                },
                None => Err(Error::custom("must be an integer")),
            }
        })*
    };
}

impl<'de> Deserializer<'de> for CoercingDeserializer {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Json::Null => visitor.visit_unit(),
            Json::Bool(value) => visitor.visit_bool(value),
            Json::Number(number) => {
                if let Some(number) = number.as_u64() {
                    visitor.visit_u64(number)
                } else if let Some(number) = number.as_i64() {
                    visitor.visit_i64(number)
                } else {
                    visitor.visit_f64(number.as_f64().unwrap_or_default())
                }
            }
            Json::String(text) => visitor.visit_string(text),
            Json::Array(items) => visitor.visit_seq(Items::new(items)),
            Json::Object(map) => visitor.visit_map(Entries::new(map)),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.as_bool() {
            Some(value) => visitor.visit_bool(value),
            None => Err(Error::custom("must be yes or no")),
        }
    }

    deserialize_integers! {
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let number = match &self.0 {
            Json::Number(number) => number.as_f64(),
            Json::String(text) => text.trim().parse().ok(),
            _ => None,
        };
        match number {
            Some(number) => visitor.visit_f64(number),
            None => Err(Error::custom("must be a number")),
        }
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_f64(visitor)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(self.into_string())
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(self.into_string())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Json::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.into_items()?)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(self.into_entries()?)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_map(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let variant_name: StringDeserializer<Error> = self.into_string().into_deserializer();
        visitor.visit_enum(variant_name)
    }

    forward_to_deserialize_any! {
        i128 u128 char bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    struct Args {
        force: bool,
        port: u16,
        names: Vec<String>,
        line: String,
        state: Option<State>,
        any: Json,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum State {
        Present,
    }

    #[test]
    fn an_error_has_the_path_of_its_value() {
        let path = |args| {
            let error = std::collections::BTreeMap::<String, Vec<Args>>::deserialize(
                CoercingDeserializer(args),
            );
            error.unwrap_err().path().map(str::to_owned)
        };
        assert_eq!(path(json!(1)), None);
        assert_eq!(path(json!({ "a": {} })).unwrap(), "a");
        assert_eq!(path(json!({ "a": [{}] })).unwrap(), "a[0]");
        assert_eq!(path(json!({ "a": [{ "names": {} }] })).unwrap(), "a[0].names");
    }

    #[test]
    fn strings_are_coerced_to_the_requested_type() {
        let args = json!({ "force": "yes", "port": "80", "names": "a, b", "line": [5, "a", true],
                           "state": "present", "any": { "k": [1, "1"] } });
        let args = Args::deserialize(CoercingDeserializer(args)).unwrap();
        let any = json!({ "k": [1, "1"] });
        let names = vec!["a".to_owned(), "b".to_owned()];
        let state = Some(State::Present);
        assert_eq!(
            args,
            Args { force: true, port: 80, names, line: "[5, 'a', True]".into(), state, any }
        );
        for (key, value, why) in [
            ("force", json!("maybe"), "yes or no"),
            ("port", json!("http"), "an integer"),
            ("port", json!(70000), "70000"),
            ("names", json!({}), "a list"),
            ("state", json!("here"), "here"),
        ] {
            let mut args = json!({ "force": 1, "port": 1, "names": [], "line": "", "any": 1 });
            args[key] = value;
            let error = Args::deserialize(CoercingDeserializer(args)).unwrap_err().to_string();
            assert!(error.contains(why), "{key}: {error}");
        }
    }
}
