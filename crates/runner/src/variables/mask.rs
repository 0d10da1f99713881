//! Removes secrets from text that is displayed or written to a file, and control characters from
//! host output. This is the second line of defense. The first is that secrets have their own type.

use std::sync::Arc;

use k3sup_rs_cluster::logs::mask_url_passwords;
use k3sup_rs_core::secret::{MASK, Secret};
use k3sup_rs_template::LookupContext;
use parking_lot::Mutex;
use serde_json::Value as Json;

/// A shorter secret is masked only as a whole word, because it is part of too many ordinary ones.
const UNMISTAKABLE_BYTES: usize = 6;

/// The maximum length of text to pass on, in characters.
const TEXT_CHARS_MAX: usize = 64 * 1024;

/// Masks the secrets of a run.
#[derive(Clone, Debug, Default)]
pub struct Masker {
    secrets: Vec<Secret>,
    /// The cluster's tokens, which are known only once the servers have been observed.
    tokens: Arc<Mutex<Vec<Secret>>>,
    control_node: Option<Arc<dyn LookupContext>>,
}

impl Masker {
    /// Creates a masker for the values that `control_node` decrypts, before or during the run.
    pub fn new(control_node: Option<Arc<dyn LookupContext>>) -> Self {
        Self { control_node, ..Self::default() }
    }

    /// Registers a secret to mask.
    pub(crate) fn add_secret(&mut self, secret: &Secret) {
        if !self.secrets.contains(secret) {
            self.secrets.push(secret.clone());
        }
    }

    /// Registers one of the cluster's tokens.
    pub fn add_token(&self, token: &Secret) {
        let mut tokens = self.tokens.lock();
        if !tokens.contains(token) {
            tokens.push(token.clone());
        }
    }

    /// Returns `text` for display: without secrets and control characters, and of a limited length.
    pub fn mask(&self, text: &str) -> String {
        let mut text = self.hide_secrets(strip_control_chars(text));
        if let Some((end, _)) = text.char_indices().nth(TEXT_CHARS_MAX) {
            text.replace_range(end.., "… (cut)");
        }
        text
    }

    /// Returns `value` without secrets, and otherwise unchanged.
    pub(crate) fn mask_data(&self, value: Json) -> Json {
        match value {
            Json::String(text) => self.hide_secrets(text).into(),
            Json::Number(number) if self.hide_secrets(number.to_string()).contains(MASK) => {
                MASK.into()
            }
            Json::Array(items) => items.into_iter().map(|item| self.mask_data(item)).collect(),
            Json::Object(map) => {
                let mask = |(key, item)| (self.hide_secrets(key), self.mask_data(item));
                map.into_iter().map(mask).collect()
            }
            other => other,
        }
    }

    fn hide_secrets(&self, text: String) -> String {
        let mut found: Vec<Secret> =
            self.control_node.iter().flat_map(|node| node.vault_values_in(&text)).collect();
        found.extend(self.tokens.lock().iter().cloned());
        found.extend(self.secrets.iter().filter(|secret| text.contains(secret.expose())).cloned());
        found.retain(|secret| !secret.expose().trim().is_empty());
        // One secret may contain another.
        found.sort_by_key(|secret| std::cmp::Reverse(secret.expose().len()));
        mask_url_passwords(&found.iter().fold(text, |text, secret| hide(&text, secret.expose())))
    }
}

fn hide(text: &str, secret: &str) -> String {
    let (mut hidden, mut copied) = (String::with_capacity(text.len()), 0);
    for (start, _) in text.match_indices(secret) {
        let end = start + secret.len();
        let is_in_word =
            text.get(..start).is_some_and(|before| before.ends_with(char::is_alphanumeric))
                || text.get(end..).is_some_and(|after| after.starts_with(char::is_alphanumeric));
        if secret.len() >= UNMISTAKABLE_BYTES || !is_in_word {
            hidden.extend([text.get(copied..start).unwrap_or_default(), MASK]);
            copied = end;
        }
    }
    hidden + text.get(copied..).unwrap_or_default()
}

/// Removes control characters other than line breaks and tabs.
fn strip_control_chars(text: &str) -> String {
    text.chars()
        .filter(|character| !character.is_control() || matches!(character, '\n' | '\t'))
        // Bidirectional overrides can disguise text.
        .filter(|character| !matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_and_escapes_are_gone_wherever_they_are() {
        let mut masker = Masker::default();
        masker.add_secret(&Secret::new("hunter22"));
        masker.add_secret(&Secret::new("K10ab::server:hunter22"));
        let text = "x hunter22 y K10ab::server:hunter22 \u{1b}[31mred\r\u{202e}";
        assert_eq!(masker.mask(text), "x ******** y ******** [31mred");
    }

    #[test]
    fn a_short_secret_is_masked_as_a_word() {
        let mut masker = Masker::default();
        masker.add_secret(&Secret::new("pin"));
        masker.add_secret(&Secret::new(""));
        assert_eq!(masker.mask("pin: ping spin (pin)"), "********: ping spin (********)");
    }

    #[test]
    fn only_displayed_text_is_cut_and_never_inside_a_secret() {
        let mut masker = Masker::default();
        masker.add_secret(&Secret::new("hunter22"));
        let text = format!("{}hunter22 end\r", " ".repeat(TEXT_CHARS_MAX - 4));
        assert_eq!(masker.mask(&text).trim_start(), "****… (cut)");
        assert_eq!(masker.mask_data(text.into()).as_str().unwrap().trim_start(), "******** end\r");
    }
}
