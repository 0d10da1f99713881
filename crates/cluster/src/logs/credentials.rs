//! Masks credentials by their form, so that those which the control node does not know are covered.

use std::path::Path;
use std::sync::LazyLock;

use k3sup_rs_core::secret::{MASK, is_secret_name};
use regex::{Captures, Regex, regex};

/// The endings of the names of secret settings.
const NAME: &str = "(?i-u:token|passw(?:or)?d|passphrase|secret[-_]?(?:access[-_]?)?key|client[-_]?secret|api[-_]?key)";

/// Each pattern matches a credential, after a first group that is kept. So is a second group.
static PATTERNS: LazyLock<Vec<Regex>> = LazyLock::new(|| {
    let patterns = [
        r#"(K10[0-9a-f]{64}::)[^\s"'\\]+"#,
        // JSON web tokens, such as those of service accounts.
        r"(?-u)()eyJ[\w-]{8,}\.[\w-]{8,}\.[\w-]*",
        r"(?i-u)(bearer |authorization[[:punct:] ]{1,6}basic )[\w+/.~=-]{16,}",
        r"(?s)(-----BEGIN [A-Z ]*PRIVATE KEY-----).+?(-----END|$)",
        // A login in the configuration of a container registry.
        r#"("auth"\s?:\s?")[^"\n]+"#,
        // A line of a PEM block.
        r"^()(?:[A-Za-z0-9+/]{64}|[A-Za-z0-9+/]{10,63}==?)$",
        &format!(r#"({NAME}(?:\\?"\s?:\s?|=|: )\\?["'])[^"'\\\n]+"#),
        &format!(r#"({NAME}=)[^\s"'\\&]+"#),
        // In prose, such as `invalid token: expired`, only a word with a digit counts.
        &format!(r"(?-u)({NAME}: |-{NAME} )(?:[\w+-]{{5,}}\d|[\w+-]*\d[\w+-]{{5}})[\w+/.=-]*"),
    ];
    patterns.into_iter().filter_map(|pattern| Regex::new(pattern).ok()).collect()
});

/// Returns `text` without tokens, passwords and private keys, as far as their form reveals them.
pub fn mask_credentials(text: &str) -> String {
    let replacement = format!("${{1}}{MASK}${{2}}");
    let mask =
        |text: String, pattern: &Regex| pattern.replace_all(&text, &replacement).into_owned();
    PATTERNS.iter().fold(mask_url_passwords(text), mask)
}

/// Returns whether a setting or an environment variable of this `name` holds a credential.
pub fn is_credential_name(name: &str) -> bool {
    static ENDING: LazyLock<Option<Regex>> = LazyLock::new(|| Regex::new(&format!("{NAME}$")).ok());
    is_secret_name(name) || ENDING.as_ref().is_some_and(|ending| ending.is_match(name))
}

/// Returns whether the name of a file, such as `db-password` or `api.token`, says that it holds a credential.
pub fn is_credential_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let name = name.trim_suffix(".txt").replace('.', "_");
    is_credential_name(&name) || name.ends_with("_key")
}

/// Returns `text` without the passwords in its URLs. One with a slash differs from a port and a path
/// in that it does not start with a number.
pub fn mask_url_passwords(text: &str) -> String {
    let password = regex!(r#"(://[^\s/:@"\[]*:)(?:[^\s/"]+|\d*[^\s\d/"][^\s"]*)@"#);
    password.replace_all(text, format!("${{1}}{MASK}@")).into_owned()
}

/// Like [`mask_credentials`], for the text or the diff of a file, in which a line may be a setting.
pub fn mask_configuration(text: &str) -> String {
    static SETTING: LazyLock<Option<Regex>> = LazyLock::new(|| {
        Regex::new(&format!(r#"(?m)^([-+ \t]*(?-u:[\w.-])*{NAME}(?:: +| += +))([^\s"'|>].*)$"#))
            .ok()
    });
    let text = mask_credentials(text);
    let mask = |setting: &Captures<'_>| match setting.extract() {
        (line, [_, "true" | "false"]) => line.to_owned(),
        (_, [name, _]) => format!("{name}{MASK}"),
    };
    SETTING.iter().fold(text, |text, setting| setting.replace_all(&text, mask).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_masked_and_their_context_is_kept() {
        for (context, secret) in [
            (format!("join K10{}::% now", "a".repeat(64)).as_str(), "server:hunter"),
            ("got % back", "eyJhbGciOiJSUzI1.eyJhdWQiOlsi.c2ln"),
            ("Authorization: Bearer %", "abcdef.0123456789abcdef"),
            ("mysql://k3s:%@tcp(db:3306)/k3s", "p@ss"),
            ("HTTPS_PROXY=http://me:%@proxy:3128", "a/b#c"),
            ("-----BEGIN EC PRIVATE KEY-----%-----END", "\\nMHcC\\n"),
            ("%", &"MHc+".repeat(16)),
            (r#"{"password":"%","user":"u"}"#, "two words"),
            (r#"msg="token=\"%\" used""#, "hunter"),
            ("AWS_SECRET_ACCESS_KEY=% set", "a/b+c"),
            (r#"{"auths":{"r":{"auth":"%"}}}"#, "bWU6cHc="),
            ("k3s agent --token % --debug", "hunter22"),
        ] {
            assert_eq!(mask_credentials(&context.replace('%', secret)), context.replace('%', MASK));
        }
    }

    #[test]
    fn a_diff_loses_only_its_credentials() {
        let diff = "+  password: %\n-db.password = %\n+automountServiceAccountToken: false\n\
                    +token-file: /etc/token\n+image: https://registry:5000/app@sha256:00\n";
        assert_eq!(mask_configuration(&diff.replace('%', "open sesame")), diff.replace('%', MASK));
    }

    #[test]
    fn messages_about_credentials_stay_readable() {
        for text in [
            "failed to fetch token: connection refused",
            "invalid bearer token: x509: expired; --token is required",
            "--token-file=/etc/token secret=\"kube-system/serving\" https://10.0.0.1:6443/a@b",
        ] {
            assert_eq!(mask_credentials(text), text);
        }
    }
}
