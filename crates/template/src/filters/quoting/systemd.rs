//! Values in systemd's unit files.

use super::{Quoted, single_line};

/// Escapes the value of a setting that takes the rest of its line, such as `EnvironmentFile=`.
pub(super) fn line(text: &str) -> Quoted {
    if text.ends_with('\\') || text.trim() != text {
        return Err("must not end with `\\`, or start or end with a space");
    }
    Ok(single_line(text)?.replace('%', "%%"))
}

/// Quotes an item of a list, such as `ReadWritePaths=`.
pub(super) fn word(text: &str) -> Quoted {
    let text = single_line(text)?.replace('%', "%%");
    if !text.is_empty() && !text.contains([' ', '\t', '"', '\'', '\\', ';']) {
        return Ok(text);
    }
    Ok(format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\"")))
}

/// Quotes an argument of a command, in which systemd also expands environment variables.
pub(super) fn argument(text: &str) -> Quoted {
    word(&text.replace('$', "$$"))
}
