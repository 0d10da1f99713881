//! K3s as a distribution.

mod snapshots;

use super::{Descriptor, Distribution};

/// K3s.
pub(super) struct K3s;

impl Distribution for K3s {
    fn descriptor(&self) -> &'static Descriptor {
        &DESCRIPTOR
    }
}

static DESCRIPTOR: Descriptor = Descriptor { name: "K3s", has_kubernetes: true };
