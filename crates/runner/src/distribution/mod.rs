//! Selects the distribution. No other module of the runner refers to K3s or the built-in node.

mod run_state;

use k3sup_rs_ansible::playbook::Playbook;
pub(crate) use k3sup_rs_builtin::server_keys;
use k3sup_rs_builtin::{BuiltInProvisioner, BuiltInReads};
use k3sup_rs_cluster::layout::Distribution;
use k3sup_rs_cluster::rolling::skew::{NodeVersion, SkewDatastore};
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::{NodeReads, Provisioner, SHARED_FILES};
use k3sup_rs_k3s::{K3sProvisioner, K3sReads};

use crate::address::NodeLocation;
use crate::event::EventSink;
use crate::files::library::{Library, LibraryFile};
use crate::{Job, Run};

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

/// Returns the names that the playbook `name` has in each distribution.
pub(crate) fn playbook_names(name: &str) -> impl Iterator<Item = String> {
    ALL.into_iter().map(move |provisioner| match provisioner.playbook_folder() {
        Some(folder) => format!("{folder}/{name}"),
        None => name.to_owned(),
    })
}

/// Finds the playbook `name` for `distribution`.
///
/// A built-in playbook that exists only for another distribution is refused.
pub(crate) fn playbook(
    library: &Library,
    distribution: Distribution,
    name: &str,
) -> Result<LibraryFile, Failure> {
    let bad_input = |reason: String| Failure::new(ExitCode::BadInput, reason);
    let folder =
        provisioner(distribution).playbook_folder().filter(|_| !library.is_user_playbook());
    let Some(folder) = folder else { return library.playbook(name).map_err(bad_input) };
    let own_name = format!("{folder}/{name}");
    let own = library.playbook(&own_name);
    // An unreadable override is an error, not a reason to use another distribution's playbook.
    if own.is_ok() || Library::built_in().playbook(&own_name).is_ok() {
        return own.map_err(bad_input);
    }
    let playbook = library.playbook(name).map_err(bad_input)?;
    if playbook.origin == LibraryFile::BUILT_IN {
        let reason = format!("{name} is not available for `distribution: {folder}`");
        return Err(bad_input(reason)
            .hint("available playbooks include site.yml (`up`) and reset.yml (`reset`)"));
    }
    Ok(playbook)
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
    let mut run = Run::new(job, sink)?;
    run.gather(&Playbook { file: String::new(), plays: Vec::new() }).await?;
    k3sup_rs_k3s::planned_versions(&mut run).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn playbooks_that_are_only_for_the_embedded_node_are_refused() {
        let library = Library::built_in();
        let of = |name| playbook(&library, Distribution::K3s, name);
        assert_eq!(of("site.yml").unwrap().file.name, "playbooks/k3s/site.yml");
        assert_eq!(of("reset.yml").unwrap().file.name, "playbooks/k3s/reset.yml");
        assert_eq!(of("remove-node.yml").unwrap().file.name, "playbooks/k3s/remove-node.yml");
        assert!(of("no-such.yml").is_err());
        let embedded = playbook(&library, Distribution::Embedded, "site.yml").unwrap();
        assert_eq!(embedded.file.name, "playbooks/site.yml");

        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("site.yml"), "[]").unwrap();
        let own = Library::new(Some(dir.path()), dir.path()).user_defined();
        let found = playbook(&own, Distribution::K3s, "site.yml").unwrap();
        assert_eq!((found.file.text.as_str(), found.replaces), ("[]", false));
    }
}
