//! The differences between K3s and the built-in node.
//!
//! Plain differences are data in a [`Descriptor`]. Effects are methods of one trait per area, which
//! the trait `Distribution` combines; `k3s` and `builtin` implement them. Only `select` looks at
//! which distribution an inventory names. A method that only one of them needs does nothing by default.

mod builtin;
pub(crate) mod credentials;
mod descriptor;
pub(crate) mod encryption;
pub(crate) mod inspect;
mod k3s;
mod restore;
pub(crate) mod snapshots;
pub(crate) mod templates;
mod tunnels;
pub(crate) mod upgrade;
pub(crate) mod verify;

pub use descriptor::Descriptor;
use k3sup_rs_protocol::layout::Distribution as DistributionKind;

/// Everything that operations need from a distribution.
pub(crate) trait Distribution:
    Sync
    + snapshots::Snapshots
    + credentials::Credentials
    + encryption::Encryption
    + inspect::Inspect
    + templates::Templates
    + upgrade::Upgrade
    + verify::Verify
    + restore::RestoreChecks
    + restore::RestoreState
    + restore::RestoreSteps
{
    /// Returns the plain facts about this distribution.
    fn descriptor(&self) -> &'static Descriptor;
}

/// Returns the implementation of `kind`.
pub(crate) fn select(kind: DistributionKind) -> &'static dyn Distribution {
    match kind {
        DistributionKind::Embedded => &builtin::Builtin,
        DistributionKind::K3s => &k3s::K3s,
    }
}

/// Returns the plain facts about `kind`.
pub fn describe(kind: DistributionKind) -> &'static Descriptor {
    select(kind).descriptor()
}
