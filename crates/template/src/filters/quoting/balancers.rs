//! Words in the configuration files of HAProxy, nginx and keepalived.

use super::{Quoted, single_line};

/// Returns whether `text` is read as one literal word in a format with `special` characters.
fn is_bare(text: &str, special: &str) -> bool {
    !text.is_empty() && !text.contains(|c: char| c.is_whitespace() || special.contains(c))
}

/// Quotes a word for HAProxy, which interprets nothing between single quotes.
pub(super) fn haproxy(text: &str) -> Quoted {
    let text = single_line(text)?;
    if text.is_empty() {
        // HAProxy takes an empty word for the end of the line.
        return Err("must not be empty");
    }
    Ok(if is_bare(&text, "#'\"\\") { text } else { format!("'{}'", text.replace('\'', r"'\''")) })
}

/// Quotes a word for an nginx directive that does not expand variables.
pub(super) fn nginx(text: &str) -> Quoted {
    let text = single_line(text)?;
    if is_bare(&text, "#'\"\\;{}$") {
        return Ok(text);
    }
    Ok(format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\"")))
}

/// Quotes a word for keepalived, whose quoted words have no escapes. It substitutes its own
/// parameters, such as `$_PWD`, even between quotes.
pub(super) fn keepalived(text: &str) -> Quoted {
    let text = single_line(text)?;
    let is_bare = is_bare(&text, "#!{}");
    let has_escape = if is_bare { text.ends_with('\\') } else { text.contains('\\') };
    if has_escape || ["\"", "${", "$_"].iter().any(|special| text.contains(special)) {
        return Err("must not contain `\"`, `\\`, `${` or `$_`, which keepalived cannot quote");
    }
    Ok(if is_bare { text } else { format!("\"{text}\"") })
}
