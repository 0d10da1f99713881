//! Removes secrets from text that is displayed or written to a file, and control characters from
//! host output. This is the second line of defense. The first is that secrets have their own type.

use std::sync::Arc;

use k3sup_rs_ansible::template::LookupContext;
use k3sup_rs_core::secret::{MASK, Secret};
use parking_lot::Mutex;

/// The minimum length of a secret to mask. Shorter ones would match too much ordinary text.
const LENGTH_MIN: usize = 6;

/// The maximum length of text to pass on, in characters.
const TEXT_CHARS_MAX: usize = 64 * 1024;

/// Masks the secrets of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Masker {
    secrets: Vec<Secret>,
    /// The cluster's tokens, which are known only once the servers have been observed.
    tokens: Arc<Mutex<Vec<Secret>>>,
    control_node: Option<Arc<dyn LookupContext>>,
}

impl Masker {
    /// Creates a masker for the values that `control_node` decrypts, before or during the run.
    pub(crate) fn new(control_node: Option<Arc<dyn LookupContext>>) -> Self {
        Self { control_node, ..Self::default() }
    }

    /// Registers a secret to mask.
    pub(crate) fn add_secret(&mut self, secret: &Secret) {
        if secret.expose().len() >= LENGTH_MIN && !self.secrets.contains(secret) {
            self.secrets.push(secret.clone());
        }
    }

    /// Registers one of the cluster's tokens.
    pub(crate) fn add_token(&self, token: &Secret) {
        let mut tokens = self.tokens.lock();
        if !tokens.contains(token) {
            tokens.push(token.clone());
        }
    }

    /// Returns `text` with secrets masked and control characters removed.
    pub(crate) fn mask(&self, text: &str) -> String {
        let mut text = strip_control_chars(text);
        let mut found: Vec<Secret> =
            self.control_node.iter().flat_map(|node| node.vault_values_in(&text)).collect();
        found.extend(self.tokens.lock().iter().cloned());
        found.retain(|secret| secret.expose().len() >= LENGTH_MIN);
        found.extend(self.secrets.iter().filter(|secret| text.contains(secret.expose())).cloned());
        // One secret may contain another.
        found.sort_by_key(|secret| std::cmp::Reverse(secret.expose().len()));
        for secret in &found {
            text = text.replace(secret.expose(), MASK);
        }
        text
    }
}

/// Removes control characters other than line breaks and tabs, and truncates overlong text.
fn strip_control_chars(text: &str) -> String {
    let mut cleaned: String = text
        .chars()
        .filter(|character| !character.is_control() || matches!(character, '\n' | '\t'))
        // Bidirectional overrides can disguise text.
        .filter(|character| !matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'))
        .take(TEXT_CHARS_MAX)
        .collect();
    if text.chars().nth(TEXT_CHARS_MAX).is_some() {
        cleaned.push_str("… (cut)");
    }
    cleaned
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
}
