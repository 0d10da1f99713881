//! Checks that the datastore holds no Secret in plain text.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::{Check, Problem};
use k3sup_rs_protocol::StoredSecrets;

use super::workloads::names;

/// Describes the Secrets that are in plain text, if there are any.
pub fn plain_secrets(stored: &StoredSecrets) -> Option<String> {
    let plain: Vec<String> = stored.plain.iter().cloned().collect();
    (!plain.is_empty())
        .then(|| format!("these Secrets are stored in plain text: {}", names(&plain)))
}

/// Returns the finding about the `stored` Secrets, or about the reason that they could not be read.
/// `is_configured` says whether the inventory asks for encryption.
pub fn check_secrets(stored: Result<&StoredSecrets, &str>, is_configured: bool) -> Option<Problem> {
    let stored = match stored {
        Ok(stored) => stored,
        Err(reason) => return is_configured.then(|| Problem::unknown(Check::Kubernetes, reason)),
    };
    let is_on = is_configured || stored.encrypted > 0;
    let Some(problem) = plain_secrets(stored) else {
        return is_on.then(|| Problem::passed(Check::Kubernetes, "Secrets are encrypted"));
    };
    let setting = if is_on {
        Remedy::default()
    } else {
        Remedy::manual("put `secrets-encryption: true` into `config` of all servers")
    };
    Some(
        Problem::warning(Check::Kubernetes, "Secrets in plain text", problem)
            .advise(setting.then(Remedy::run("secrets-encrypt enable")))
            .with_impact("whoever can read a server's disk or a snapshot can read those Secrets"),
    )
}

#[cfg(test)]
mod tests {
    use k3sup_rs_core::problem::Severity;

    use super::*;

    #[test]
    fn only_the_stored_values_show_that_secrets_are_encrypted() {
        let severity = |values: &[&str], is_configured| {
            let mut stored = StoredSecrets::default();
            for value in values {
                stored.add(b"/registry/secrets/shop/db", value.as_bytes());
            }
            check_secrets(Ok(&stored), is_configured).map(|finding| finding.severity)
        };
        let (plain, encrypted) = ("k8s\0password", "k8s:enc:aescbc:v1:key:…");
        assert_eq!(severity(&[encrypted], true), Some(Severity::Good));
        assert_eq!(severity(&[plain], true), Some(Severity::Warning));
        assert_eq!(severity(&[plain, encrypted], false), Some(Severity::Warning));
        assert_eq!(severity(&[plain], false), Some(Severity::Warning));
        assert_eq!(check_secrets(Err("down"), true).unwrap().severity, Severity::Unknown);
    }
}
