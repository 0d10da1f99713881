//! The built-in node as a distribution.

mod snapshots;

use super::{Descriptor, Distribution};

/// The built-in node.
pub(super) struct Builtin;

impl Distribution for Builtin {
    fn descriptor(&self) -> &'static Descriptor {
        &DESCRIPTOR
    }
}

static DESCRIPTOR: Descriptor = Descriptor { name: "k3sup-rs", has_kubernetes: false };
