//! Selects the distribution. No other module of the runner refers to K3s or the built-in node.

mod library;
mod run_state;

use k3sup_rs_ansible::playbook::Playbook;
pub(crate) use k3sup_rs_builtin::server_keys;
use k3sup_rs_builtin::{BuiltInProvisioner, BuiltInReads};
use k3sup_rs_cluster::rolling::skew::{NodeVersion, SkewDatastore};
use k3sup_rs_core::error::Failure;
use k3sup_rs_distribution::{NodeReads, Provisioner, SHARED_FILES};
use k3sup_rs_k3s::{K3sProvisioner, K3sReads};
use k3sup_rs_protocol::layout::Distribution;
use k3sup_rs_runner::Job;
use k3sup_rs_runner::event::EventSink;
pub(crate) use library::runs_operations;
pub use library::{BUILT_INS, command_name};
pub(crate) use run_state::{Provisioning, run_host};

use crate::address::NodeLocation;
use crate::observe::ClusterRun as _;
use crate::policy::new_run;

const ALL: [&dyn Provisioner; 2] = [&BuiltInProvisioner, &K3sProvisioner];

/// Returns the implementation of `distribution`.
pub(crate) fn provisioner(distribution: Distribution) -> &'static dyn Provisioner {
    match distribution {
        Distribution::Embedded => &BuiltInProvisioner,
        Distribution::K3s => &K3sProvisioner,
    }
}

/// Returns the reads that observe `node`.
pub(crate) fn node_reads(node: &NodeLocation) -> Box<dyn NodeReads + '_> {
    let layout = &node.layout;
    match &node.k3s {
        Some(node) => Box::new(K3sReads { layout, node }),
        None => Box::new(BuiltInReads { layout, supervisor: &node.supervisor }),
    }
}

/// Returns the path and content of every playbook and template that is compiled in.
pub(crate) fn embedded_files() -> impl Iterator<Item = &'static (&'static str, &'static str)> {
    ALL.into_iter().flat_map(Provisioner::files).chain(SHARED_FILES)
}

/// Returns the kind of datastore, and each node's current K3s version with the one that `up` would
/// install. Nothing is changed, and the version skew is not checked.
///
/// # Errors
/// Fails if the settings are invalid or the release cannot be found.
pub async fn k3s_versions(
    job: Job<'_>,
    sink: &mut dyn EventSink,
) -> Result<(SkewDatastore, Vec<NodeVersion>), Failure> {
    let mut run = new_run(job, sink)?;
    run.gather(&Playbook { file: String::new(), plays: Vec::new() }).await?;
    k3sup_rs_k3s::planned_versions(&mut Provisioning(&mut run)).await
}
