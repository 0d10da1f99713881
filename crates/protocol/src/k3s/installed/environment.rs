//! Reads and edits a service's environment file, in the format of the K3s installer.

use std::collections::BTreeMap;

use super::command::CommandLine;

/// Parses an environment file as described in systemd.exec(5).
pub fn parse_environment(text: &str) -> BTreeMap<String, String> {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    let lines = lines.map(|line| line.trim_prefix("export "));
    lines.flat_map(|line| CommandLine::from_arguments(line).pairs()).collect()
}

/// Returns the file's text with `variables` set. Lines that already have the right value, and all
/// other variables, are preserved verbatim.
pub fn with_variables(text: &str, variables: &BTreeMap<String, String>) -> String {
    let mut remaining = variables.clone();
    let mut lines = Vec::new();
    let mut is_changed = false;
    for line in text.lines() {
        let is_comment = line.trim_start().starts_with('#');
        let existing =
            CommandLine::from_arguments(line.trim()).pairs().pop().filter(|_| !is_comment);
        match existing.and_then(|(name, value)| Some((remaining.remove(&name)?, name, value))) {
            Some((desired, name, value)) if desired != value => {
                is_changed = true;
                lines.push(assignment(&name, &desired));
            }
            _ => lines.push(line.to_owned()),
        }
    }
    if !is_changed && remaining.is_empty() {
        return text.to_owned();
    }
    lines.extend(remaining.iter().map(|(name, value)| assignment(name, value)));
    lines.into_iter().map(|line| line + "\n").collect()
}

/// Quotes an apostrophe with double quotes, because systemd does not read `'\''` as a shell does.
fn assignment(name: &str, value: &str) -> String {
    format!("{name}='{}'", value.replace('\'', r#"'"'"'"#))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requested_variables_change() {
        let text = "K3S_TOKEN='x y'\nHTTP_PROXY=http://a\n";
        let with = |pairs: &[(&str, &str)]| {
            let owned = pairs.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect();
            with_variables(text, &owned)
        };
        assert_eq!(with(&[("HTTP_PROXY", "http://a"), ("K3S_TOKEN", "x y")]), text);
        let unended = with_variables("A=b", &BTreeMap::from([("A".to_owned(), "b".to_owned())]));
        assert_eq!(unended, "A=b");
        let expected = "K3S_TOKEN='x y'\nHTTP_PROXY='http://b'\nNO_PROXY='it'\"'\"'s'\n";
        assert_eq!(with(&[("HTTP_PROXY", "http://b"), ("NO_PROXY", "it's")]), expected);
    }
}
