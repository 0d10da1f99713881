//! Limits on the memory that a template uses. Every operation that can multiply the size of a value
//! checks its result here before it allocates, so a template fails instead of exhausting memory.

use minijinja::value::{Value, ValueKind};
use minijinja::{Error, ErrorKind};

use super::scope::{is_lazy, with_current_state};
use super::trust::Trust;

/// The maximum output size of one rendering, in bytes.
pub const OUTPUT_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The maximum size of a list, a mapping, or a string that derives from a file or a result.
pub(super) const VALUE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The maximum total size of what one render prints, captures, appends and caches.
const TOTAL_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The size that each item of a list or mapping counts as, in addition to its text.
const ITEM_BYTES: usize = 32;

/// The maximum nesting depth of a value.
pub(super) const DEPTH_MAX: usize = 64;

/// The kind of the errors below. Their messages never quote a value, so they are always shown.
pub(super) const LIMIT_ERROR: ErrorKind = ErrorKind::WriteFailure;

fn check(subject: &str, bytes: usize, limit: usize) -> Result<(), Error> {
    if bytes <= limit {
        return Ok(());
    }
    let mebibytes = limit >> 20;
    Err(Error::new(LIMIT_ERROR, format!("{subject} exceeds the size limit of {mebibytes} MiB")))
}

/// Checks the length of a computed string. It may be longer than a template's output only if the
/// template has read a file or a result, which can be that long themselves.
pub(super) fn check_text(bytes: usize) -> Result<(), Error> {
    if bytes <= OUTPUT_BYTES_MAX {
        return Ok(());
    }
    let has_read_data = with_current_state(|state| state.trust() == Trust::Untrusted);
    let limit = if has_read_data == Some(false) { OUTPUT_BYTES_MAX } else { VALUE_BYTES_MAX };
    check("a string in the template", bytes, limit)
}

/// Checks the length of padding or of a repeated string.
pub(super) fn check_padding(bytes: usize) -> Result<(), Error> {
    check("a string in the template", bytes, OUTPUT_BYTES_MAX)
}

/// Checks the number of items in a list.
pub(super) fn check_items(count: usize) -> Result<(), Error> {
    Size::default().add(count.saturating_mul(ITEM_BYTES))
}

/// Returns `count` copies of `text`.
pub(super) fn repeat(text: &str, count: usize) -> Result<String, Error> {
    check_padding(text.len().saturating_mul(count))?;
    Ok(text.repeat(count))
}

/// Appends `parts` to `out`.
pub(super) fn append(out: &mut String, parts: &[&str]) -> Result<(), Error> {
    check_text(parts.iter().fold(out.len(), |bytes, part| bytes + part.len()))?;
    out.extend(parts.iter().copied());
    Ok(())
}

/// Collects `items` into a list.
pub(super) fn collect<T>(items: impl IntoIterator<Item = T>) -> Result<Vec<T>, Error> {
    let items: Vec<T> = items.into_iter().take(VALUE_BYTES_MAX / ITEM_BYTES + 1).collect();
    check_items(items.len())?;
    Ok(items)
}

/// Returns `value`, the result of a filter or method, unless it is too long a string.
pub(super) fn checked(value: Value) -> Result<Value, Error> {
    check_text(value.as_str().map_or(0, str::len))?;
    Ok(value)
}

/// Counts `bytes` towards the total of the current render.
pub(super) fn charge(bytes: usize) -> Result<(), Error> {
    check_total(with_current_state(|state| state.add_bytes(bytes)).unwrap_or(0))
}

/// Checks the total of a render.
pub(super) fn check_total(bytes: usize) -> Result<(), Error> {
    check("the data that the template produces", bytes, TOTAL_BYTES_MAX)
}

/// Returns the depth that remains for the items of a list or mapping.
pub(super) fn descend(depth: usize) -> Result<usize, Error> {
    depth.checked_sub(1).ok_or_else(|| Error::new(LIMIT_ERROR, "the value is nested too deeply"))
}

/// The size of a value that is being built or traversed. A part that occurs twice counts twice.
#[derive(Default)]
pub(super) struct Size(usize);

impl Size {
    /// Measures `value`.
    pub(super) fn of(value: &Value) -> Result<Self, Error> {
        let mut size = Self::default();
        size.add_value(value)?;
        Ok(size)
    }

    pub(super) fn bytes(&self) -> usize {
        self.0
    }

    pub(super) fn add(&mut self, bytes: usize) -> Result<(), Error> {
        self.0 = self.0.saturating_add(bytes);
        check("a value in the template", self.0, VALUE_BYTES_MAX)
    }

    /// Adds `value` without the items that it contains.
    pub(super) fn add_item(&mut self, value: &Value) -> Result<(), Error> {
        // The engine reports a string's length in characters, which takes longer to count.
        self.add(ITEM_BYTES + value.as_str().map_or(0, str::len))
    }

    /// Adds `value` and everything in it, except variables that are evaluated on access.
    pub(super) fn add_value(&mut self, value: &Value) -> Result<(), Error> {
        self.add_nested(value, DEPTH_MAX)
    }

    fn add_nested(&mut self, value: &Value, depth: usize) -> Result<(), Error> {
        self.add_item(value)?;
        match value.kind() {
            ValueKind::Seq | ValueKind::Iterable => {
                let depth = descend(depth)?;
                value.try_iter()?.try_for_each(|item| self.add_nested(&item, depth))
            }
            ValueKind::Map if !is_lazy(value) => {
                let depth = descend(depth)?;
                let pairs = value.as_object().and_then(minijinja::value::DynObject::try_iter_pairs);
                pairs.into_iter().flatten().try_for_each(|(key, item)| {
                    self.add_nested(&key, depth)?;
                    self.add_nested(&item, depth)
                })
            }
            _ => Ok(()),
        }
    }
}
