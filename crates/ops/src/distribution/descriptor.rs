//! Plain facts about a distribution.

/// The names, limits and capabilities of a distribution.
#[derive(Debug)]
#[non_exhaustive]
pub struct Descriptor {
    /// The name in messages.
    pub name: &'static str,
    /// Whether the cluster serves the Kubernetes API.
    pub has_kubernetes: bool,
}
