//! Finds the secrets in a literal setting by its name and its form.

use k3sup_rs_cluster::logs::{mask_credentials, mask_url_passwords};
use k3sup_rs_core::secret::MASK;

/// Parts of the names and texts that may hold a secret, including the `@` of a login in a URL.
const SECRET_WORDS: [&str; 8] = ["token", "secret", "pass", "key", "auth", "credential", "@", "?"];

/// The length from which a value is not shown.
const SHOWN_BYTES_MAX: usize = 200;

/// Returns whether a line of a plan can hold `text`.
pub(super) fn fits(text: &str) -> bool {
    text.len() <= SHOWN_BYTES_MAX && !text.contains('\n')
}

/// Returns `text`, the value of the setting `name`, with its secret masked. Returns `None` if that cannot
/// be told from the rest.
pub(super) fn without_secrets(name: &str, text: &str) -> Option<String> {
    let line = text.strip_suffix('\n').unwrap_or(text);
    if has_secret_word(name) || !fits(line) {
        return None;
    }
    let masked = mask_url_passwords(line);
    if !may_have_secret(&masked.replace(&format!(":{MASK}@"), "")) {
        return Some(mask_credentials(&masked) + if line == text { "" } else { r"\n" });
    }
    let is_argument =
        |it: &&str| it.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it));
    line.split_once('=').map(|it| it.0).filter(is_argument).map(|name| format!("{name}={MASK}"))
}

fn has_secret_word(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    SECRET_WORDS.iter().any(|word| text.contains(word))
}

/// In an argument such as `authorization-mode=RBAC`, only the last word of the name says what the
/// value is.
fn may_have_secret(text: &str) -> bool {
    text.split([' ', ',', '[', ']']).any(|word| match word.split_once('=') {
        Some((_, "true" | "false")) => false,
        Some((name, value)) => {
            name.contains(['@', '?'])
                || name.rsplit(['-', '_']).next().is_some_and(has_secret_word)
                || may_have_secret(value)
        }
        None => has_secret_word(word),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_secret_is_hidden() {
        for (name, text, expected) in [
            ("hooks.before", "echo draining", Some("echo draining")),
            (
                "config.x-arg",
                "authorization-mode=AlwaysAllow",
                Some("authorization-mode=AlwaysAllow"),
            ),
            ("config.x-arg", "oidc-client-secret=hunter2", Some("oidc-client-secret=********")),
            (
                "env.HTTP_PROXY",
                "http://me:hunter2@proxy:3128",
                Some("http://me:********@proxy:3128"),
            ),
            ("env.DSN", "https://hunter2@example.com", None),
            ("env.API_KEY", "hunter2", None),
            ("hooks.before", "login --password hunter2", None),
            ("files[/etc/motd].content", "hello\n", Some(r"hello\n")),
        ] {
            assert_eq!(without_secrets(name, text).as_deref(), expected, "{name}");
        }
    }

    #[test]
    fn an_argument_is_hidden_only_if_its_value_may_be_a_secret() {
        let harmless =
            "[authorization-mode=AlwaysAllow, anonymous-auth=true, max-token-expiration=24h]";
        assert!(!may_have_secret(harmless));
        for text in
            ["[v=2, oidc-client-secret=a]", "url=https://a:b@c", "vpn=joinKey=a", "--token a"]
        {
            assert!(may_have_secret(text), "{text}");
        }
    }
}
