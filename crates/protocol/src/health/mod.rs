//! What hosts report about a cluster's health.

mod aspect;
mod claims;
mod objects;
mod probes;
mod rollouts;
mod shares;
mod workloads;

pub use aspect::Aspect;
pub use claims::{DeletedClaim, TakenVolume};
pub use objects::{
    ClusterObjects, DnsPod, DnsState, HostPort, NodeState, ObjectFault, PolicyEnforcement,
    StartFailureCause,
};
pub use probes::{HealthProbe, HealthProbeResult};
pub use rollouts::{Applications, Rollout, RolloutState, StalePod};
pub use shares::RefusedShare;
pub use workloads::{WorkloadCause, WorkloadState};
