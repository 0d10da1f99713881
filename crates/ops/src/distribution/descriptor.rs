//! Plain facts about a distribution.

/// The names, limits and capabilities of a distribution.
#[derive(Debug)]
#[non_exhaustive]
pub struct Descriptor {
    /// The name in messages.
    pub name: &'static str,
    /// Whether the cluster serves the Kubernetes API.
    pub has_kubernetes: bool,
    /// Whether a node joins only with a token that contains the hash of the cluster's CA.
    pub(crate) joins_with_ca_hash: bool,
    /// Whether rotating the token restarts all nodes.
    pub(crate) token_rotation_restarts: bool,
    /// The directory of the store's database, relative to the data directory.
    pub(crate) database_dir: &'static str,
    /// The advice for raising the store's quota.
    pub(crate) raise_quota_hint: &'static str,
}
