//! Words that a POSIX shell and systemd's `EnvironmentFile=` read alike.

use super::Quoted;

/// Checks the name of an environment variable.
pub(super) fn variable_name(text: &str) -> Quoted {
    let is_valid = text.starts_with(|c: char| !c.is_ascii_digit())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if !is_valid {
        return Err("must have names of letters, digits and `_` that do not start with a digit");
    }
    Ok(text.to_owned())
}

/// Puts `text` in single quotes. An apostrophe goes in double quotes, because systemd does not
/// recognize a quote that follows `\'`.
pub(super) fn single_quoted(text: &str) -> Quoted {
    Ok(format!("'{}'", checked(text)?.replace('\'', r#"'"'"'"#)))
}

/// Puts `text` in double quotes.
pub(super) fn double_quoted(text: &str) -> Quoted {
    let escape = |text: String, special: char| text.replace(special, &format!("\\{special}"));
    Ok(format!("\"{}\"", "\\\"$`".chars().fold(checked(text)?.to_owned(), escape)))
}

/// Refuses the control characters for which some versions of systemd drop an assignment.
fn checked(text: &str) -> Result<&str, &'static str> {
    if text.contains(|c: char| c.is_ascii_control() && !matches!(c, '\n' | '\t')) {
        return Err("must not contain control characters other than line feeds and tabs");
    }
    Ok(text)
}
