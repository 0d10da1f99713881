//! Deserializes the values in lists and mappings, and records which of them failed.
//!
//! `serde_path_to_error` does the same for any format, but its wrappers are compiled for each field
//! of each module.

use std::iter::Enumerate;
use std::{fmt, vec};

use serde::de::value::StrDeserializer;
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess};
use serde_json::{Map, Value as Json, map};

use super::CoercingDeserializer;

/// The reason that a value cannot be coerced.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(in crate::modules) struct Error {
    message: String,
    path: String,
}

impl Error {
    /// Returns the path of the value, such as `rules[0].port`, unless it is the outermost one.
    pub(in crate::modules) fn path(&self) -> Option<&str> {
        (!self.path.is_empty()).then(|| self.path.trim_prefix('.'))
    }

    fn at_key(self, key: &str) -> Self {
        Self { path: format!(".{key}{}", self.path), ..self }
    }

    fn at_index(self, index: usize) -> Self {
        Self { path: format!("[{index}]{}", self.path), ..self }
    }
}

impl de::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self { message: message.to_string(), path: String::new() }
    }
}

/// The remaining items of a list.
pub(super) struct Items(Enumerate<vec::IntoIter<Json>>);

impl Items {
    pub(super) fn new(items: Vec<Json>) -> Self {
        Self(items.into_iter().enumerate())
    }
}

impl<'de> SeqAccess<'de> for Items {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        let Some((index, item)) = self.0.next() else { return Ok(None) };
        match seed.deserialize(CoercingDeserializer(item)) {
            Ok(item) => Ok(Some(item)),
            Err(error) => Err(error.at_index(index)),
        }
    }
}

/// The current entry of a mapping, and the remaining ones.
pub(super) struct Entries {
    key: String,
    value: Json,
    remaining: map::IntoIter,
}

impl Entries {
    pub(super) fn new(map: Map<String, Json>) -> Self {
        Self { key: String::new(), value: Json::Null, remaining: map.into_iter() }
    }

    fn advance(&mut self) -> Option<&str> {
        (self.key, self.value) = self.remaining.next()?;
        Some(&self.key)
    }
}

impl<'de> MapAccess<'de> for Entries {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Error> {
        let Some(key) = self.advance() else { return Ok(None) };
        match seed.deserialize(StrDeserializer::<Error>::new(key)) {
            Ok(key) => Ok(Some(key)),
            Err(error) => Err(error.at_key(key)),
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(CoercingDeserializer(self.value.take()))
            .map_err(|error| error.at_key(&self.key))
    }
}
