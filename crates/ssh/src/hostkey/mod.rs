//! Host key verification.
//!
//! The rules are OpenSSH's (`sshd(8)` for the `known_hosts` format, `ssh_config(5)` for
//! `StrictHostKeyChecking`), but stricter in three ways: an unreadable file is an error, a revoked
//! key is rejected even if checking is off, and a host covered only by a `@cert-authority` line is
//! rejected if it presents a plain key or an invalid certificate.
//!
//! [`parse`] and [`decide()`] are pure, while [`HostKeys`] reads the files and records new keys.
//! This module does not open connections.

mod certificate;
mod decide;
mod learn;
mod records;
pub(crate) mod sources;
#[cfg(test)]
mod tests;

use std::fmt;
use std::path::PathBuf;

pub use decide::{HostKeyVerdict, KnownHostsLocation, decide};
pub use records::{KnownHostsRecord, parse};
use russh::keys::{Algorithm, Certificate, HashAlg, PublicKey};

use super::RemoteError;

/// The file name of the records that a `KnownHostsCommand` printed.
const COMMAND_SOURCE: &str = "KnownHostsCommand";

/// The host key policy, set by `ansible_host_key_checking` and `--host-key-checking`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HostKeyMode {
    /// Accept only hosts that are already known.
    Yes,
    /// Record the key of an unknown host, and reject a changed or revoked key.
    #[default]
    AcceptNew,
    /// Accept any key except a revoked one, with a warning each time.
    Off,
}

/// The `known_hosts` files and the host key policy.
#[derive(Clone, Debug)]
pub struct HostKeys {
    /// The files to read, in order. A missing file is treated as empty.
    pub files: Vec<PathBuf>,
    /// The file to which new keys are written, or `None` if they are not recorded (`/dev/null`).
    pub learn_into: Option<PathBuf>,
    /// A further file that gets the key of each accepted host, for users who have not met that host.
    pub share_in: Option<PathBuf>,
    /// Whether host names are hashed when written (`HashKnownHosts`).
    pub hashed: bool,
    /// The policy.
    pub mode: HostKeyMode,
}

/// The kinds of keys recorded for a host, used to request a verifiable key from a server that has
/// several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyPreferences {
    /// The types of the recorded keys.
    pub algorithms: Vec<Algorithm>,
    /// Whether an authority is trusted to sign the host's certificate.
    pub certificate: bool,
}

impl KeyPreferences {
    pub(crate) fn of(records: &[KnownHostsRecord], host: &str, port: u16) -> Self {
        Self {
            algorithms: decide::algorithms(records, host, port),
            certificate: decide::has_authority(records, host, port),
        }
    }
}

/// The reason that a key was accepted, with the details to show the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyAcceptance {
    /// The key matches a recorded one.
    Known,
    /// The key was unknown and has been recorded.
    Learned {
        /// The key's fingerprint.
        fingerprint: String,
    },
    /// The key was accepted only because checking is off.
    Unchecked {
        /// The problem that a check would have reported.
        warning: String,
    },
}

impl HostKeys {
    /// Checks the key that a host offers, and records it if the policy allows.
    ///
    /// # Errors
    /// Returns an error if the key has changed, is revoked, or is unknown and may not be recorded,
    /// or if a file cannot be read or written.
    pub fn check(
        &self,
        host: &str,
        port: u16,
        key: &PublicKey,
    ) -> Result<KeyAcceptance, RemoteError> {
        self.check_against(&self.read(host)?, host, port, key)
    }

    pub(crate) fn check_against(
        &self,
        records: &[KnownHostsRecord],
        host: &str,
        port: u16,
        key: &PublicKey,
    ) -> Result<KeyAcceptance, RemoteError> {
        let verdict = decide(records, host, port, key);
        let name = records::lookup_name(host, port);
        let fingerprint = key.fingerprint(HashAlg::Sha256).to_string();
        // A checkout may be read-only, and the key has been checked or recorded all the same.
        let share =
            || self.share_in.iter().for_each(|file| drop(learn::learn(file, &name, false, key)));
        match (verdict, self.mode) {
            (HostKeyVerdict::Known, _) => {
                let is_shared = |it: &KnownHostsRecord| {
                    Some(&it.file) == self.share_in.as_ref() && it.names(&name)
                };
                if self.mode != HostKeyMode::Off && !records.iter().any(is_shared) {
                    share();
                }
                Ok(KeyAcceptance::Known)
            }
            (HostKeyVerdict::Revoked(place), _) => Err(host_key_error(
                format!("the key of {name} is REVOKED ({place}): {fingerprint}"),
                "do not connect; ask the host's administrator for its new key".to_owned(),
            )),
            (verdict, HostKeyMode::Off) => Ok(KeyAcceptance::Unchecked {
                warning: format!(
                    "host key checking is off: {name} offers {fingerprint} ({verdict})"
                ),
            }),
            (HostKeyVerdict::Unknown, HostKeyMode::AcceptNew) => match &self.learn_into {
                Some(file) => {
                    learn::learn(file, &name, self.hashed, key)?;
                    share();
                    Ok(KeyAcceptance::Learned { fingerprint })
                }
                None => Ok(KeyAcceptance::Unchecked {
                    warning: format!("the key of {name} is not recorded anywhere: {fingerprint}"),
                }),
            },
            (HostKeyVerdict::Unknown, HostKeyMode::Yes) => Err(host_key_error(
                format!("the key of {name} is not known: {fingerprint}"),
                format!(
                    "compare it with the host's real key, then: ssh-keyscan -p {port} \
                         {host} >> {}",
                    self.file_for_hint()
                ),
            )),
            (HostKeyVerdict::Changed { place, known }, _) => Err(host_key_error(
                format!(
                    "the key of {name} has CHANGED: the known key is {known} ({place}), \
                         but the host offers {fingerprint}"
                ),
                changed_key_hint(&name, &place, records, key),
            )),
            (HostKeyVerdict::Authority(place), _) => Err(host_key_error(
                format!(
                    "{name} must show a host certificate ({place}), but offers the plain key \
                     {fingerprint}"
                ),
                format!("if you trust this key, add it to {}", self.file_for_hint()),
            )),
        }
    }

    /// Checks the certificate that a host presents at `now`, in seconds since the Unix epoch. A
    /// certificate that no `@cert-authority` line covers is treated as the plain key inside it.
    ///
    /// # Errors
    /// Returns the errors of [`HostKeys::check`], or an error if the certificate is invalid for
    /// this host.
    pub fn check_certificate(
        &self,
        host: &str,
        port: u16,
        certificate: &Certificate,
        now: u64,
    ) -> Result<KeyAcceptance, RemoteError> {
        self.check_certificate_against(&self.read(host)?, host, port, certificate, now)
    }

    pub(crate) fn check_certificate_against(
        &self,
        records: &[KnownHostsRecord],
        host: &str,
        port: u16,
        certificate: &Certificate,
        now: u64,
    ) -> Result<KeyAcceptance, RemoteError> {
        let key = PublicKey::new(certificate.public_key().clone(), "");
        let authority = certificate.signature_key();
        if let Some(location) = decide::revoked(records, host, port, authority) {
            let fingerprint = authority.fingerprint(HashAlg::Sha256);
            return Err(host_key_error(
                format!(
                    "the certificate authority of {host} is REVOKED ({location}): {fingerprint}"
                ),
                "do not connect; ask the host's administrator for its new key".to_owned(),
            ));
        }
        let plain_key_verdict = decide(records, host, port, &key);
        if matches!(plain_key_verdict, HostKeyVerdict::Known | HostKeyVerdict::Revoked(_))
            || !decide::trusts_authority(records, host, port, authority)
        {
            return self.check_against(records, host, port, &key);
        }
        match (certificate::rejection_reason(certificate, host, now), self.mode) {
            (None, _) => Ok(KeyAcceptance::Known),
            (Some(reason), HostKeyMode::Off) => Ok(KeyAcceptance::Unchecked {
                warning: format!("host key checking is off: the certificate of {host}: {reason}"),
            }),
            (Some(reason), _) => Err(host_key_error(
                format!("the certificate of {host} is not accepted: {reason}"),
                format!(
                    "have the certificate reissued, or record the host's own key in {}",
                    self.file_for_hint()
                ),
            )),
        }
    }

    /// Returns the file in which the user should record a key.
    fn file_for_hint(&self) -> String {
        let file = self.learn_into.as_ref().or(self.files.first());
        file.map_or_else(|| "~/.ssh/known_hosts".to_owned(), |file| file.display().to_string())
    }

    pub(crate) fn read(&self, host: &str) -> Result<Vec<KnownHostsRecord>, RemoteError> {
        let mut records = Vec::new();
        for file in &self.files {
            match std::fs::read_to_string(file) {
                Ok(text) => records.extend(parse(file, &text)),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => {
                    return Err(host_key_error(
                        format!("cannot check the key of {host}: {}: {error}", file.display()),
                        "make the file readable, or remove it".to_owned(),
                    ));
                }
            }
        }
        Ok(records)
    }
}

/// Says how to drop the key at `place`, and those of `name` in other files.
fn changed_key_hint(
    name: &str,
    place: &KnownHostsLocation,
    records: &[KnownHostsRecord],
    offered: &PublicKey,
) -> String {
    let condition = match decide::location_of(records, offered) {
        Some(other) => format!(
            "this key is known for another address ({other}); correct the inventory or, if that \
             machine has moved here"
        ),
        None => "if the host was rebuilt".to_owned(),
    };
    if place.file.as_os_str() == COMMAND_SOURCE {
        return format!("{condition}: update the key that {COMMAND_SOURCE} prints");
    }
    let own = records.iter().filter(|it| it.marker == records::Marker::None && it.names(name));
    let files = own.map(|it| &it.file).filter(|file| file.as_os_str() != COMMAND_SOURCE);
    let mut commands: Vec<_> =
        files.map(|file| format!("ssh-keygen -R '{name}' -f '{}'", file.display())).collect();
    commands.dedup();
    format!("{condition}: {}", commands.join(" && "))
}

fn host_key_error(message: String, hint: String) -> RemoteError {
    RemoteError::HostKey { message, hint: Some(hint) }
}

impl fmt::Display for HostKeyVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Known => f.write_str("known"),
            Self::Unknown => f.write_str("not known"),
            Self::Changed { place, known } => {
                write!(f, "changed, the known key is {known} ({place})")
            }
            Self::Revoked(place) => write!(f, "revoked ({place})"),
            Self::Authority(place) => {
                write!(f, "a certificate authority is recorded for the host ({place})")
            }
        }
    }
}
