//! Removes secrets from Helm's errors, which may quote values and whole objects.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_core::secret::MASK;
use k3sup_rs_protocol::HelmRelease;
use serde_json::Value as Json;

/// The length below which a value would match ordinary words.
const MASKED_LENGTH_MIN: usize = 4;

/// Returns the error in Helm's `stderr`, without the log lines that precede it.
pub(super) fn error_message(stderr: &str, release: Option<&HelmRelease>) -> String {
    let error = stderr.split_once("\nError: ").map_or(stderr, |(_, error)| error);
    mask(error.trim().trim_start_matches("Error: "), release)
}

/// Returns the warnings in the `stderr` of a Helm that has succeeded, without their log prefixes.
pub(super) fn warnings(stderr: &str, release: &HelmRelease) -> Vec<String> {
    let mut warnings = Vec::new();
    for line in stderr.lines().filter(|line| line.to_lowercase().contains("warn")) {
        let starts =
            [" msg=", "] "].into_iter().filter_map(|end| Some(line.find(end)? + end.len()));
        let text = starts.min().and_then(|start| line.get(start..)).unwrap_or(line);
        // Helm prints a value that it cannot merge in Go's notation.
        let warning =
            format!("Helm: {}", mask(text.split(" (map[").next().unwrap_or(text), Some(release)));
        if !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
    warnings
}

fn mask(message: &str, release: Option<&HelmRelease>) -> String {
    let mut message = message.to_owned();
    // A rejected patch is quoted in full, even that of a Secret.
    let start = ["{\"", "{\\\""].iter().filter_map(|start| message.find(start)).min();
    if let Some((start, end)) = start.zip(message.rfind('}')).filter(|(start, end)| start < end) {
        message.replace_range(start..=end, MASK);
    }
    let values = release.filter(|release| release.is_secret).map(|release| &release.values.0);
    let values = values.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    let mut secrets = spellings(&values);
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    secrets.retain(|secret| secret.len() >= MASKED_LENGTH_MIN);
    secrets.iter().fold(message, |message, secret| message.replace(secret, MASK))
}

/// Returns the forms in which the scalars in `value` may be quoted.
fn spellings(value: &Json) -> Vec<String> {
    match value {
        Json::Array(items) => items.iter().flat_map(spellings).collect(),
        Json::Object(fields) => fields.values().flat_map(spellings).collect(),
        Json::String(text) => {
            let escaped = value.to_string().trim_matches('"').to_owned();
            text.lines().map(str::to_owned).chain([escaped, STANDARD.encode(text)]).collect()
        }
        Json::Number(number) => vec![number.to_string()],
        Json::Bool(_) | Json::Null => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_shows_neither_secret_values_nor_patches() {
        let mut release = HelmRelease::default();
        release.values.0 = r#"{"users":[{"password":"hunter2"}]}"#.to_owned();
        let stderr = "level=WARN\nError: hunter2 aHVudGVyMg== in {\\\"data\\\":{}}: invalid\n";
        let plain = format!("hunter2 aHVudGVyMg== in {MASK}: invalid");
        assert_eq!(error_message(stderr, Some(&release)), plain);
        release.is_secret = true;
        let masked = format!("{MASK} {MASK} in {MASK}: invalid");
        assert_eq!(error_message(stderr, Some(&release)), masked);
    }
}
