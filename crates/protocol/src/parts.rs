//! The parameter types of changes.

use bytes::Bytes;
use k3sup_rs_core::secret::Secret;
use serde::{Deserialize, Serialize};

/// The holder of the operator lock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockHolder {
    /// The unique ID of the run.
    pub id: String,
    /// The user, machine and process, such as `ada@laptop pid 4711`.
    pub owner: String,
    /// The command that the run performs, for example `up`.
    pub purpose: String,
    /// The acquisition time by the host's clock, in milliseconds since the Unix epoch. Set by the
    /// executor.
    pub since_unix_ms: u64,
    /// The expiry time by the host's clock, in milliseconds since the Unix epoch. Set by the
    /// executor.
    pub expires_unix_ms: u64,
}

/// The content to write to a file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum FileContent {
    /// These bytes.
    Bytes(Bytes),
    /// Secret text, which is never printed.
    Secret(SecretText),
    /// A copy of another file on the host (the pushed binary), verified by its SHA-256 in hex.
    CopyOf {
        /// Absolute path on the host.
        path: String,
        /// Expected hash.
        sha256: String,
    },
    /// A file on the control node that is too large for one message. The session sends it in parts;
    /// this variant is never sent itself.
    Local {
        /// The path on the control node.
        path: String,
        /// The file's hash.
        sha256: String,
        /// The file's length.
        size: u64,
    },
}

/// A [`Secret`] that is serialized with its real value for the encrypted channel. `Secret` itself
/// serializes as a mask.
#[derive(Clone, Debug)]
pub struct SecretText(pub Secret);

impl Serialize for SecretText {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.0.expose())
    }
}

impl<'de> Deserialize<'de> for SecretText {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Secret::deserialize(deserializer).map(Self)
    }
}

/// An action on packages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PackageAction {
    /// Install the missing packages. Depending on the host's distribution, this may start their
    /// services.
    Install,
    /// Remove the packages and their configuration files.
    Remove,
}

/// An action on a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceAction {
    /// Start the service if it is not running, and wait until it reports readiness.
    Start,
    /// Stop the service if it is running.
    Stop,
    /// Stop and start.
    Restart,
    /// Make the service reload its configuration.
    Reload,
    /// Start the service at boot.
    Enable,
    /// Do not start the service at boot.
    Disable,
}

impl ServiceAction {
    /// Returns the action's name, as used in messages and by both service managers.
    pub const fn verb(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Restart => "restart",
            Self::Reload => "reload",
            Self::Enable => "enable",
            Self::Disable => "disable",
        }
    }
}
