//! Keeps the files with which a node last ran, until its transaction commits the new ones.
//!
//! A task that requests a restart saves each file in the request that changes it. The copies and
//! their index are on the host, so the run after a killed one can still roll back.

use k3sup_rs_protocol::layout::Layout;
use k3sup_rs_protocol::{Change, FileContent, HostError, PathKind, Read, ReadResult};
use k3sup_rs_runner::context::RunContext;
use k3sup_rs_runner::execution::pending;
use k3sup_rs_runner::hosts::host::HostRun;
use k3sup_rs_ssh::RemoteError;
use k3sup_rs_template::Var;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::node::NodeState;
use crate::node::state_of;

/// The notification with which a task requests a restart.
pub(crate) const RESTART: &str = "restart the node";

/// The marker of that notification.
pub(crate) const RESTART_MARKER: &str = "restart_the_node";

const INDEX_BYTES_MAX: u64 = 1 << 20;

/// An entry of the index.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct PreviousFile {
    path: String,
    /// `None` if the file did not exist, or was a symbolic link.
    saved: Option<SavedContent>,
    /// The target, if the file was a symbolic link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    link: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct SavedContent {
    /// The hash of the content, which is also the name of the copy.
    sha256: String,
    /// The permissions, in octal.
    mode: String,
    owner: String,
    group: String,
}

/// The files that a rollback of one node would restore.
#[derive(Clone, Debug)]
pub(crate) struct PreviousFiles {
    layout: Layout,
    files: Vec<PreviousFile>,
}

/// The reason that the saved files cannot be used.
#[derive(Debug)]
pub(super) enum Damage {
    Unreadable(HostError),
    /// The index at this path cannot be parsed.
    Index(String, serde_json::Error),
    /// The copy of this file does not have its hash.
    Copy(String),
}

impl Damage {
    /// Warns instead of failing, because the inventory still describes the node's files.
    pub(super) fn report(&self, context: &RunContext<'_>, host: &mut HostRun) {
        let cause = match self {
            Self::Unreadable(error) => error.to_string(),
            Self::Index(path, error) => format!("{path} is damaged ({error})"),
            Self::Copy(path) => format!("the saved copy of {path} is missing or damaged"),
        };
        let warning = format!(
            "{cause}, so earlier changes to the node's settings cannot be rolled back. If the node \
             does not start, correct the inventory and run `k3sup-rs up` again"
        );
        host.warn_once(context, &warning);
    }
}

/// Returns the files that a rollback of `host` would restore, if the run may roll its node back.
pub(crate) fn of(host: &HostRun) -> Option<&PreviousFiles> {
    host.extensions.get::<NodeState>()?.previous_files.as_ref()
}

pub(crate) fn directory(layout: &Layout) -> String {
    format!("{}/k3sup-previous", layout.data_dir)
}

fn index_path(layout: &Layout) -> String {
    format!("{}/index.json", directory(layout))
}

pub(crate) fn directory_read(layout: &Layout) -> Read {
    Read::Path { path: directory(layout), follow: false, hash: false }
}

pub(super) fn index_read(layout: &Layout) -> Read {
    Read::File { path: index_path(layout), bytes_max: INDEX_BYTES_MAX }
}

pub(crate) fn put_private(path: String, content: FileContent) -> Change {
    let validate = Vec::new();
    Change::PutFile {
        path,
        content,
        mode: 0o600,
        owner: None,
        group: None,
        backup: false,
        validate,
    }
}

impl PreviousFiles {
    pub(super) fn empty(layout: &Layout) -> Self {
        Self { layout: layout.clone(), files: Vec::new() }
    }

    /// Continues the `index` of an earlier run, if there is one.
    pub(super) fn from_index(
        layout: &Layout,
        index: Option<&Result<ReadResult, HostError>>,
    ) -> Result<Self, Damage> {
        let files = match index {
            Some(Ok(ReadResult::File(Some(text)))) => serde_json::from_slice(text)
                .map_err(|error| Damage::Index(index_path(layout), error))?,
            Some(Err(error)) => return Err(Damage::Unreadable(error.clone())),
            _ => Vec::new(),
        };
        Ok(Self { layout: layout.clone(), files })
    }

    fn copy_read(&self, saved: &SavedContent) -> Read {
        let path = format!("{}/{}", directory(&self.layout), saved.sha256);
        Read::Path { path, follow: false, hash: true }
    }

    /// Returns the reads for [`Self::verified`].
    pub(super) fn copy_reads(&self) -> Vec<Read> {
        self.files.iter().filter_map(|file| Some(self.copy_read(file.saved.as_ref()?))).collect()
    }

    /// Checks each copy against its hash. A rollback of only some files would give the node a
    /// combination with which it has never run.
    pub(super) fn verified(self, host: &HostRun) -> Result<Self, Damage> {
        for file in &self.files {
            let Some(saved) = &file.saved else { continue };
            match host.host_state.peek(&self.copy_read(saved)) {
                Some(ReadResult::Path(Some(it))) if it.sha256.as_ref() == Some(&saved.sha256) => {}
                _ => return Err(Damage::Copy(file.path.clone())),
            }
        }
        Ok(self)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    pub(crate) fn paths(&self) -> Vec<String> {
        self.files.iter().map(|file| file.path.clone()).collect()
    }

    pub(crate) fn directory(&self) -> String {
        directory(&self.layout)
    }

    /// Returns whether the files select an older release of Kubernetes.
    pub(crate) fn has_release(&self) -> bool {
        self.files.iter().any(|file| file.link.is_some() && file.path.ends_with("/current"))
    }

    fn write_index(&self) -> Change {
        let index = FileContent::Bytes(json!(self.files).to_string().into());
        put_private(index_path(&self.layout), index)
    }

    /// Undoes [`retire`], and marks the node's restart as pending.
    pub(crate) async fn reinstate(
        self,
        context: &RunContext<'_>,
        host: &mut HostRun,
    ) -> Result<(), RemoteError> {
        let user = host.writing_user();
        let restart = [RESTART.to_owned()];
        let mut changes =
            pending::mark_pending(context, host, user.as_deref(), &restart, true).await?;
        changes.push(self.write_index());
        // The rollback needs only the copies, so it goes on if the disk is full.
        host.apply_idempotent(context, user.as_deref(), changes).await?;
        self.attach_to(host);
        Ok(())
    }

    /// Stores the list in `host`, and in its variable `k3sup_previous_files`.
    pub(super) fn attach_to(self, host: &mut HostRun) {
        host.set_var("k3sup_previous_files", Var::Plain(json!(self.files)));
        state_of(host).previous_files = Some(self);
    }

    /// Returns whether `path` holds settings and is not saved yet. An older binary may not read the
    /// data of a newer one, and the token is the cluster's.
    fn lacks(&self, path: &str) -> bool {
        let Layout { binary, token_file, .. } = &self.layout;
        path != binary && path != token_file && self.files.iter().all(|file| file.path != path)
    }

    /// Adds `path` to the index, and returns the changes that save it.
    fn save(&mut self, path: &str, observed: &ReadResult) -> Option<Vec<Change>> {
        let mut link = None;
        let saved = match observed {
            ReadResult::Path(None) => None,
            ReadResult::Path(Some(facts)) if facts.kind == PathKind::File => Some(SavedContent {
                sha256: facts.sha256.clone()?,
                mode: format!("0{:03o}", facts.mode),
                owner: facts.owner.clone(),
                group: facts.group.clone(),
            }),
            ReadResult::Path(Some(facts)) => {
                // No node starts with a masked unit.
                let masks = |target: &str| path == self.layout.unit_file && target == "/dev/null";
                link = Some(facts.target.clone().filter(|target| !masks(target))?);
                None
            }
            _ => return None,
        };
        let directory = directory(&self.layout);
        let copy = saved.as_ref().map(|SavedContent { sha256, .. }| {
            let content = FileContent::CopyOf { path: path.to_owned(), sha256: sha256.clone() };
            put_private(format!("{directory}/{sha256}"), content)
        });
        self.files.push(PreviousFile { path: path.to_owned(), saved, link });
        let mut changes =
            vec![Change::MakeDirectory { path: directory, mode: 0o700, owner: None, group: None }];
        changes.extend(copy);
        changes.push(self.write_index());
        Some(changes)
    }
}

/// Saves the files that `changes` replace or remove, if their task notifies a restart. Returns the
/// changes that must precede them.
pub(crate) async fn save_before(
    context: &RunContext<'_>,
    host: &mut HostRun,
    user: Option<&str>,
    notify: &[String],
    changes: &[Change],
) -> Result<Vec<Change>, RemoteError> {
    let Some(mut previous) = state_of(host).previous_files.take() else { return Ok(Vec::new()) };
    let (mut saving, requests_restart) = (Vec::new(), notify.iter().any(|name| name == RESTART));
    for change in changes {
        let (Change::PutFile { path, .. } | Change::Remove { path }) = change else { continue };
        if *path == directory(&previous.layout) {
            // The playbook discards the copies once the node runs with the files on its disk.
            previous.files.clear();
            host.pending_handlers.insert(RESTART.to_owned());
            pending::clear_markers(context, host).await?;
        } else if requests_restart && previous.lacks(path) {
            let read = Read::Path { path: path.clone(), follow: false, hash: true };
            if !host.host_state.has(&read) {
                host.read(context, user, vec![read.clone()]).await?;
            }
            let observed = host.host_state.peek(&read);
            saving.extend(observed.and_then(|it| previous.save(path, it)).unwrap_or_default());
        }
    }
    previous.attach_to(host);
    Ok(saving)
}

/// Deletes the index and the pending restart, and returns the list. The copies stay on the host.
pub(crate) async fn retire(
    context: &RunContext<'_>,
    host: &mut HostRun,
) -> Result<Option<PreviousFiles>, RemoteError> {
    let Some(previous) = state_of(host).previous_files.take() else { return Ok(None) };
    PreviousFiles::empty(&previous.layout).attach_to(host);
    host.pending_handlers.insert(RESTART.to_owned());
    pending::clear_markers(context, host).await?;
    let (user, path) = (host.writing_user(), index_path(&previous.layout));
    host.apply_idempotent(context, user.as_deref(), vec![Change::Remove { path }]).await?;
    Ok(Some(previous))
}

/// Replaces the list with the host's index, after a request of which only a part may be applied.
pub(crate) async fn reload(
    context: &RunContext<'_>,
    host: &mut HostRun,
    user: Option<&str>,
) -> Result<(), RemoteError> {
    if let Some(PreviousFiles { layout, .. }) =
        state_of(host).previous_files.take_if(|it| !it.is_empty())
    {
        let index = host.read_uncached(context, user, index_read(&layout)).await?;
        let files = PreviousFiles::from_index(&layout, Some(&index));
        let files = files.inspect_err(|damage| damage.report(context, host));
        files.unwrap_or_else(|_| PreviousFiles::empty(&layout)).attach_to(host);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use k3sup_rs_protocol::layout::{Distribution, Role};

    use super::*;

    #[test]
    fn a_stored_index_is_continued_with_further_settings() {
        let text = include_str!("fixtures/index.json");
        let layout = Layout::new(Distribution::K3s, Role::Server, None);
        let index = Ok(ReadResult::File(Some(text.into())));
        let previous = PreviousFiles::from_index(&layout, Some(&index)).unwrap();
        assert_eq!(json!(previous.files).to_string(), text.trim());
        assert!(previous.lacks(&layout.env_file));
        for path in [&layout.config_file, &layout.binary, &layout.token_file] {
            assert!(!previous.lacks(path), "{path}");
        }
    }
}
