//! Reads the fields of objects that have no type in [`crate::objects`].

use serde_json::Value as Json;

/// Returns the text at `pointer`, which is empty if there is none.
pub fn text<'a>(object: &'a Json, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Json::as_str).unwrap_or_default()
}

/// Returns the list at `pointer`, which is empty if there is none.
pub fn items<'a>(object: &'a Json, pointer: &str) -> &'a [Json] {
    object.pointer(pointer).and_then(Json::as_array).map_or(&[], Vec::as_slice)
}
