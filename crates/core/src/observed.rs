//! The result of a read: known, or unknown with the reason.
//!
//! What could not be read is not fine, so [`Observed`] has no default and no way to an `Option`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A read that has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{what} cannot be read: {reason}")]
pub struct ReadError {
    /// What was to be read, such as "the pods".
    pub what: String,
    /// The cause.
    pub reason: String,
}

impl ReadError {
    /// Describes a failure to read `what`.
    pub fn new(what: impl Into<String>, reason: impl fmt::Display) -> Self {
        Self { what: what.into(), reason: reason.to_string() }
    }
}

/// What a read has found. Something that does not exist is known: `Known(None)`, or an empty list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[must_use = "a failed read refuses, or is reported as unknown"]
pub enum Observed<T> {
    /// The read has succeeded.
    Known(T),
    /// The read has failed.
    Unknown(ReadError),
}

impl<T> Observed<T> {
    /// Takes the `result` of reading `what`.
    pub fn read(what: &str, result: Result<T, impl fmt::Display>) -> Self {
        result.map_err(|reason| ReadError::new(what, reason)).into()
    }

    /// Returns the value, so that `?` passes the reason on.
    pub fn known(&self) -> Result<&T, ReadError> {
        match self {
            Self::Known(value) => Ok(value),
            Self::Unknown(error) => Err(error.clone()),
        }
    }

    /// Like [`Self::known`], by value.
    pub fn into_known(self) -> Result<T, ReadError> {
        match self {
            Self::Known(value) => Ok(value),
            Self::Unknown(error) => Err(error),
        }
    }

    /// Derives a value, which is unknown if this one is.
    pub fn map<U>(self, derive: impl FnOnce(T) -> U) -> Observed<U> {
        self.into_known().map(derive).into()
    }
}

impl<T> From<Result<T, ReadError>> for Observed<T> {
    fn from(result: Result<T, ReadError>) -> Self {
        result.map_or_else(Self::Unknown, Self::Known)
    }
}
