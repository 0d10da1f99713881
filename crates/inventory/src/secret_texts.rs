//! Lists the forms in which the content of an encrypted file may appear in output.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_core::yaml;
use k3sup_rs_template::sops;
use serde_json::Value as Json;

/// The minimum length of a number, or of a value in a line. Shorter ones occur in any text.
const VALUE_LENGTH_MIN: usize = 6;

/// The minimum length of a line that is masked by itself. Shorter ones are mostly syntax.
const LINE_LENGTH_MIN: usize = 12;

/// Returns the texts that reveal `plain`, the content of `encrypted`: itself and its values, each
/// also by line and in base64. The values that SOPS has left readable do not count.
pub fn secret_texts(encrypted: &str, plain: &str) -> Vec<Secret> {
    let readable = sops::is_encrypted(encrypted).then(|| values(encrypted)).flatten();
    let (mut secrets, mut texts) = (BTreeSet::new(), BTreeSet::new());
    if let Some(values) = values(plain) {
        texts.insert(plain.trim_end().to_owned());
        secrets.extend(values.difference(&readable.unwrap_or_default()).cloned());
    } else {
        // This may be a file such as `.env`.
        let assigned = plain.lines().filter_map(|it| it.split_once('=').or(it.split_once(": ")));
        let assigned = assigned.map(|(_, value)| value.trim().trim_matches('"'));
        secrets.extend(assigned.filter(|it| it.len() >= VALUE_LENGTH_MIN).map(str::to_owned));
        secrets.insert(plain.to_owned());
    }
    for secret in &secrets {
        let lines = secret.lines().map(str::trim).filter(|line| line.len() >= LINE_LENGTH_MIN);
        // Commands and lookups drop the line break at the end of a value.
        texts.extend(lines.chain([secret.trim_end()]).map(str::to_owned));
        texts.insert(STANDARD.encode(secret));
    }
    texts.into_iter().filter(|text| !text.is_empty()).map(Secret::new).collect()
}

/// Returns the strings and numbers in `text`, if each of its YAML documents is a mapping.
fn values(text: &str) -> Option<BTreeSet<String>> {
    let mapping = |part: &str| {
        let (document, errors) = yaml::parse_partial("", part);
        let document =
            document.filter(|_| errors.iter().all(yaml::SourceDiagnostic::is_duplicate_key))?;
        Some(document.root().to_json()).filter(Json::is_object)
    };
    let parts = text.split_inclusive("\n---\n").map(|it| it.trim_suffix("---\n"));
    let roots: Vec<Json> = match mapping(text) {
        Some(root) => vec![root],
        None => parts.map(mapping).collect::<Option<_>>()?,
    };
    let (mut values, mut pending) = (BTreeSet::new(), Vec::from_iter(&roots));
    while let Some(value) = pending.pop() {
        match value {
            Json::String(text) => values.extend([text.clone()]),
            Json::Number(number) => {
                values.extend(Some(number.to_string()).filter(|it| it.len() >= VALUE_LENGTH_MIN));
            }
            Json::Array(items) => pending.extend(items),
            Json::Object(entries) => pending.extend(entries.values()),
            _ => {}
        }
    }
    Some(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_lines_and_base64_are_secret_but_not_what_sops_has_left_readable() {
        let encrypted = format!("host: server1\nsops:\n  mac: '{}'", sops::CIPHERTEXT_PREFIX);
        let variables =
            "host: server1\npin: 12345678\nuser: hunter2\nkey: |\n  the first line\n  b\n";
        for (plain, text, is_secret) in [
            (variables, "server1", false),
            (variables, "12345678", true),
            (variables, "aHVudGVyMg==", true),
            (variables, "the first line", true),
            ("A=hunter2\nB=\"two words\"\n", "two words", true),
            ("host: server1\n---\nuser: hunter2\n", "server1", false),
            ("host: server1\n---\nuser: hunter2\n", "hunter2", true),
        ] {
            let texts = secret_texts(&encrypted, plain);
            assert_eq!(texts.iter().any(|it| it.expose() == text), is_secret, "{text}");
        }
    }
}
