//! The catalog of faults.

mod cluster;
mod files;
mod kubernetes;
mod machines;
mod services;

pub use self::cluster::CLUSTER;
pub use self::files::{FILES, wipe};
pub use self::kubernetes::KUBERNETES;
pub use self::machines::MACHINES;
pub use self::services::SERVICES;
use super::generator::Target;
use super::hosts::Platform;
use super::testbed::Testbed;

/// Acts on the host with the given name.
pub type Action = fn(&mut Testbed, &str);

/// Tests the host with the given name.
type Condition = fn(&Testbed, &str) -> bool;

/// A kind of fault. Lists of words are in lower case, and `|` separates the alternatives.
pub struct Fault {
    pub name: &'static str,
    pub target: Target,
    /// The words of which `doctor` must use one, in `CHECK: MESSAGE`.
    pub named_by: &'static str,
    pub inject: Action,
    /// The part of the repair that needs a person, and the words by which advice asks for it.
    pub by_hand: Option<(&'static str, Action)>,
    /// Observes the end of a fault that the invariants would miss, or that a node may repair
    /// before `doctor` sees it.
    pub is_gone: Option<Condition>,
    /// Whether the cluster works for now, so that a warning is enough.
    pub is_latent: bool,
    /// Whether CI leaves the fault to the soak tier.
    pub is_slow: bool,
    /// Whether the fault concerns a file or a process that K3s does not have.
    pub is_built_in_only: bool,
}

impl Fault {
    const fn new(
        name: &'static str,
        target: Target,
        named_by: &'static str,
        inject: Action,
    ) -> Self {
        Self {
            name,
            target,
            named_by,
            inject,
            by_hand: None,
            is_gone: None,
            is_latent: false,
            is_slow: false,
            is_built_in_only: false,
        }
    }

    const fn by_hand(self, words: &'static str, repair: Action) -> Self {
        Self { by_hand: Some((words, repair)), ..self }
    }

    const fn gone_if(self, condition: Condition) -> Self {
        Self { is_gone: Some(condition), ..self }
    }

    const fn latent(self) -> Self {
        Self { is_latent: true, ..self }
    }

    const fn built_in_only(self) -> Self {
        Self { is_built_in_only: true, ..self }
    }

    const fn slow(self) -> Self {
        Self { is_slow: true, ..self }
    }
}

pub fn available_on(platform: Platform) -> impl Iterator<Item = &'static Fault> {
    let groups = [
        (Platform::Lab, SERVICES),
        (Platform::Lab, FILES),
        (Platform::Lab, CLUSTER),
        (Platform::Machines, MACHINES),
        (Platform::Pods, KUBERNETES),
    ];
    let groups = groups.into_iter().filter(move |(needed, _)| *needed <= platform);
    let all = groups.flat_map(|(_, group)| group);
    all.filter(move |it| !it.is_built_in_only || platform != Platform::K3s)
}
