//! Moves aside the copies that K3s makes of the kubelet's configuration, before K3s starts again.
//!
//! At each start, K3s copies the file and the directory that `kubelet-arg` names into the kubelet's
//! drop-in directory, unless they are in there already (k3s `pkg/daemons/agent/agent.go`). It never
//! deletes a copy, so the settings would outlast the removal of their source or of their argument.

use k3sup_rs_cluster::k3s::ComponentSettings;
use k3sup_rs_protocol::k3s::installed::K3sInstallation;
use k3sup_rs_protocol::{Change, Read, ReadResult, ServiceAction};
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_ssh::RemoteError;
use serde_json::json;

use super::state_of;
use crate::phases::repair::was_broken;
use crate::survey::components::{KUBELET, is_copied, kubelet_settings};

const DIRECTORY: &str = "kubelet.conf.d";

/// The kubelet's arguments, and the names of their copies.
const COPIES: [(&str, &str); 2] =
    [("config", "10-cli-config.conf"), ("config-dir", "20-cli-config-dir")];

/// What a run knows about the copies on one host.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KubeletCopies {
    origins: [Option<Origin>; COPIES.len()],
    /// Whether the run has started K3s.
    has_started: bool,
}

/// What is at the path of a copy. A run decides this once, before it changes the node's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    /// K3s writes it with the installed settings, or with those of the inventory.
    Copied,
    /// Nothing. If something appears, K3s has copied it because of an argument in a new drop-in.
    Absent,
    /// The user's own file.
    Original,
    /// A file that no argument names. The node may depend on it, so it stays.
    Unnamed,
}

impl Origin {
    /// `sources` are the installed and the wanted value of the argument.
    fn of(sources: &[Option<String>; 2], exists: bool) -> Self {
        match sources {
            [None, None] if exists => Self::Unnamed,
            [None, None] => Self::Absent,
            _ if sources.iter().flatten().all(|it| is_copied(it)) => Self::Copied,
            _ => Self::Original,
        }
    }
}

/// Returns the changes that must precede `changes`, if these start K3s or if `precedes_start` is set.
///
/// The caller sets that for a reboot, and for an edit of the settings: if the run is killed after the
/// edit, the next run cannot tell that an argument has been removed.
pub(super) async fn move_aside(
    context: &RunContext<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    changes: &[Change],
    precedes_start: bool,
) -> Result<Vec<Change>, RemoteError> {
    let mut installations = host.facts().into_iter().flat_map(|facts| &facts.k3s);
    let starts = |k3s: &&K3sInstallation| changes.iter().any(|it| stop_before(it, k3s).is_some());
    let Some(k3s) = installations.find(|k3s| precedes_start || starts(k3s)).cloned() else {
        return Ok(Vec::new());
    };
    let default = || format!("{}/var/lib/rancher/k3s", host.lab_root());
    let parent = format!("{}/agent/etc", k3s.data_dir().map_or_else(default, str::to_owned));
    let path = |name: &str| format!("{parent}/{DIRECTORY}/{name}");
    let reads = COPIES.map(|(_, name)| Read::Path { path: path(name), follow: false, hash: false });
    let found = host.read_all_uncached(context, user, reads.into()).await?;
    let (mut moves, mut origins) = (Vec::new(), state_of(host).kubelet_copies.origins);
    for (((argument, name), found), origin) in COPIES.into_iter().zip(found).zip(&mut origins) {
        // A user who cannot see the directory cannot change it either.
        let Ok(ReadResult::Path(facts)) = found else { continue };
        let (path, backup) = (path(name), format!("{parent}/{name}.previous"));
        let origin = origin.get_or_insert_with(|| {
            let installed = ComponentSettings::new(&json!(k3s.settings), KUBELET);
            let sources = [installed, kubelet_settings(host)].map(|it| it.value(argument));
            Origin::of(&sources, facts.is_some())
        });
        if changes.iter().any(|change| creates(change, &path)) {
            *origin = Origin::Original;
        }
        match (*origin, facts) {
            // The source may be gone, so the last copy is kept.
            (Origin::Copied | Origin::Absent, Some(_)) => moves.extend([
                Change::Remove { path: backup.clone() },
                Change::Move { from: path, to: backup },
            ]),
            (Origin::Copied, None) => moves.push(Change::Remove { path }),
            (Origin::Unnamed, Some(_)) => {
                let warning = format!(
                    "the kubelet reads {path}, although `{KUBELET}` has no `{argument}`. If that is an \
                     outdated copy, delete it and run `k3sup-rs restart {}`",
                    host.name()
                );
                host.warn_once(context, &warning);
            }
            _ => {}
        }
    }
    let stop = changes.iter().find_map(|it| stop_before(it, &k3s));
    let had_started = state_of(host).kubelet_copies.has_started;
    state_of(host).kubelet_copies =
        KubeletCopies { origins, has_started: had_started || stop.is_some() };
    // A K3s that is still starting with its former settings would write the copies again. A healthy
    // one is not stopped, because only a restart also restarts the units that require it.
    let may_write = !moves.is_empty() && (had_started || was_broken(host));
    Ok(stop.filter(|_| may_write).into_iter().chain(moves).collect())
}

/// Returns the change that stops `k3s`, if `change` starts or restarts it.
fn stop_before(change: &Change, k3s: &K3sInstallation) -> Option<Change> {
    let Change::Service { name, action, timeout_ms } = change else { return None };
    let starts = matches!(action, ServiceAction::Start | ServiceAction::Restart)
        && name.trim_end_matches(".service") == k3s.service;
    let (name, timeout_ms) = (name.clone(), *timeout_ms);
    starts.then_some(Change::Service { name, action: ServiceAction::Stop, timeout_ms })
}

/// Returns whether `change` creates `copy`, or something in it.
fn creates(change: &Change, copy: &str) -> bool {
    matches!(
        change,
        Change::PutFile { path, .. } | Change::MakeDirectory { path, .. } | Change::Link { path, .. }
            if std::path::Path::new(path).starts_with(copy)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_source_outside_the_directory_makes_a_copy() {
        let outside = Some("/etc/kubelet.yaml");
        let inside = Some("/data/agent/etc/kubelet.conf.d/10-cli-config.conf");
        for (installed, wanted, expected) in [
            (None, None, Origin::Unnamed),
            (inside, None, Origin::Original),
            (Some("true"), None, Origin::Original),
            (outside, None, Origin::Copied),
            (None, outside, Origin::Copied),
            (outside, inside, Origin::Original),
            (inside, outside, Origin::Original),
        ] {
            let sources = [installed, wanted].map(|it| it.map(str::to_owned));
            assert_eq!(Origin::of(&sources, true), expected, "{sources:?}");
        }
        assert_eq!(Origin::of(&[None, None], false), Origin::Absent);
    }
}
