//! Converts the flags that harden TLS into a policy: cipher suites, host names and revocation
//! lists.

use k3sup_rs_core::error::Failure;
use k3sup_rs_core::pki::policy::ServerPolicy;
use rustls::SupportedCipherSuite;
use rustls::crypto::ring::DEFAULT_CIPHER_SUITES;
use rustls::pki_types::ServerName;

use super::config::{EtcdTlsSettings, EtcdTlsVersions};
use super::source::FlagValues;

const CIPHER_SUITES: &str = "cipher-suites";

/// The other names that Go knows (`crypto/tls`). The first three belong to TLS 1.3, whose suites Go
/// does not restrict. rustls omits the rest as weak.
const OTHER_SUITES: [&str; 19] = [
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
];

/// Returns the policy for `side`, which is `client` or `peer`.
pub(super) fn policy(
    values: &FlagValues,
    side: &str,
    tls: &EtcdTlsSettings,
) -> Result<ServerPolicy, Failure> {
    let (names_flag, list_flag) =
        (format!("{side}-cert-allowed-hostname"), format!("{side}-crl-file"));
    let parse = |name: String| {
        ServerName::try_from(name.clone())
            .map_err(|_| values.invalid_value(&names_flag, format!("`{name}` is not a host name")))
    };
    let policy = ServerPolicy {
        cipher_suites: cipher_suites(values, tls.versions)?,
        allowed_names: values.list(&names_flag).into_iter().map(parse).collect::<Result<_, _>>()?,
        allowed_organizations: Vec::new(),
        revocation_list: values.path(&list_flag),
    };
    if !policy.allowed_names.is_empty() && !tls.allowed_cn.is_empty() {
        return Err(values.invalid_value(&names_flag, "excludes --peer-cert-allowed-cn"));
    }
    // Without a CA, no certificate is requested, so the restriction would admit everybody.
    for (flag, is_set) in [
        (names_flag, !policy.allowed_names.is_empty()),
        (list_flag, policy.revocation_list.is_some()),
    ] {
        if is_set && tls.trusted_ca.is_none() {
            let prefix = if side == "peer" { "peer-" } else { "" };
            return Err(values.invalid_value(&flag, format!("needs --{prefix}trusted-ca-file")));
        }
    }
    Ok(policy)
}

/// Returns the listed suites of TLS 1.2 that rustls has, and all of TLS 1.3. Returns `None` if the
/// flag is not set.
fn cipher_suites(
    values: &FlagValues,
    versions: EtcdTlsVersions,
) -> Result<Option<Vec<SupportedCipherSuite>>, Failure> {
    let names = values.list(CIPHER_SUITES);
    if names.is_empty() {
        return Ok(None);
    }
    let invalid = |reason: &str| Err(values.invalid_value(CIPHER_SUITES, reason));
    if versions == EtcdTlsVersions::Tls13 {
        return invalid("cipher suites cannot be configured when only TLS1.3 is enabled");
    }
    let is_known = |name: &&String| {
        OTHER_SUITES.contains(&name.as_str())
            || DEFAULT_CIPHER_SUITES.iter().any(|suite| has_name(*suite, name))
    };
    if let Some(name) = names.iter().find(|name| !is_known(name)) {
        return invalid(&format!("unexpected TLS cipher suite \"{name}\""));
    }
    let is_listed = |suite: &SupportedCipherSuite| names.iter().any(|name| has_name(*suite, name));
    if !DEFAULT_CIPHER_SUITES.iter().any(is_listed) && versions == EtcdTlsVersions::Tls12 {
        return invalid("none of them is supported; list a suite with ECDHE, and GCM or CHACHA20");
    }
    let offered = DEFAULT_CIPHER_SUITES.iter().copied();
    Ok(Some(offered.filter(|suite| suite.tls13().is_some() || is_listed(suite)).collect()))
}

/// Returns whether Go calls `suite` by `name`. The `ChaCha20` suites have a shorter name too.
fn has_name(suite: SupportedCipherSuite, name: &str) -> bool {
    suite.suite().as_str().is_some_and(|full| {
        full == name || (name.ends_with("_POLY1305") && full.strip_suffix("_SHA256") == Some(name))
    })
}
