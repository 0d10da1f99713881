//! Logic specific to real K3s: its settings, the settings that all servers must share, and the
//! diagnosis of failed joins.
//!
//! Performs no I/O. Facts about K3s come from its sources and documentation as of 2026.

pub(crate) mod causes;
pub(crate) mod components;
/// Diagnoses why a K3s node does not start, from its log.
pub mod diagnose {
    pub use super::causes::{Diagnosis, diagnose, log_excerpt};
}
pub(crate) mod exclusive_flags;
pub mod log;
pub mod token;

pub use causes::{LogCause, classify};
pub use components::ComponentSettings;
pub use exclusive_flags::K3S_ONLY;

/// The packaged components that K3s's `disable` can name, besides the user's own manifests.
pub const PACKAGED_COMPONENTS: [&str; 6] =
    ["coredns", "local-storage", "metrics-server", "runtimes", "servicelb", "traefik"];
