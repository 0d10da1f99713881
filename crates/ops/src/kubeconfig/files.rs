//! Updates the user's kubeconfig files.

use std::fs::{OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::pki::files::write_private;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::{fs, yaml};
use k3sup_rs_k3s::kubeconfig::{foreign_context, merge, parse, split_among};
use serde_json::Value as Json;

use super::to_yaml;
use crate::failures::no_home;
use crate::journal;

const OTHER_USERS: u32 = 0o007;
const GROUP: u32 = 0o070;

/// Returns the files that kubectl reads: those in `KUBECONFIG`, else `~/.kube/config`.
pub(super) fn kubectl_files() -> Result<Vec<PathBuf>, Failure> {
    let listed = std::env::var_os("KUBECONFIG").unwrap_or_default();
    let paths: Vec<PathBuf> =
        std::env::split_paths(&listed).filter(|path| !path.is_empty()).collect();
    if !paths.is_empty() {
        return Ok(paths);
    }
    etcetera::home_dir().map(|home| vec![home.join(".kube/config")]).map_err(no_home)
}

/// Merges `config` into the file at `path`, and saves a backup of the previous contents next to it.
/// `switch` makes its context the current one.
pub fn merge_into(path: &Path, config: &Json, switch: bool) -> Result<(), Failure> {
    merge_into_list(&[path.to_owned()], config, switch).map(drop)
}

/// Like [`merge_into`], for a list of files as in `KUBECONFIG`. Returns the file that has the
/// credentials.
pub fn merge_into_list(paths: &[PathBuf], config: &Json, switch: bool) -> Result<PathBuf, Failure> {
    let files: Result<Vec<_>, _> = paths.iter().map(|path| read(path)).collect();
    let (contents, documents): (Vec<_>, Vec<_>) = files?.into_iter().unzip();
    if let Some((context, server)) = foreign_context(&documents, config) {
        let message = format!("the context {context} belongs to another cluster, at {server}");
        let files = std::env::join_paths(paths).unwrap_or_default();
        let delete = format!(
            "run `KUBECONFIG={} kubectl config delete-context {}`",
            shell_words::quote(&files.to_string_lossy()),
            shell_words::quote(context)
        );
        return Err(Problem::new(message, Remedy::again_with("--context NAME").to("keep both"))
            .or(Remedy::manual(delete).then_again().when("that cluster no longer exists"))
            .nothing_changed()
            .into());
    }
    let mut credentials_file = None;
    let mut updates = Vec::new();
    let parts = split_among(&documents, config, switch);
    for (((path, old), document), part) in paths.iter().zip(&contents).zip(&documents).zip(parts) {
        if part.is_empty() {
            continue;
        }
        if part.contains_key("users") {
            credentials_file = Some(path.clone());
        }
        let merged = merge(document, &part.into(), switch)
            .map_err(|reason| failure(ExitCode::BadInput, path, &reason))?;
        if merged != *document {
            updates.push((path, old.as_deref(), to_yaml(&merged)?));
        }
    }
    for (path, old, text) in updates {
        write(path, old, text.as_bytes())
            .map_err(|error| failure(ExitCode::Error, path, &error))?;
    }
    Ok(credentials_file.unwrap_or_default())
}

/// Writes `config` to `path`, with mode 0600. Different previous contents, which may be the
/// credentials of other clusters, are saved next to it.
pub fn replace(path: &Path, config: &Json) -> Result<(), Failure> {
    let text = to_yaml(config)?;
    let saved = match std::fs::read(path) {
        Ok(old) if old != text.as_bytes() => back_up(path, &old),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    };
    saved
        .and_then(|()| write_private(path, text.as_bytes()))
        .map_err(|error| failure(ExitCode::Error, path, &error))
}

/// Returns the bytes of the file, if it exists, and its document.
fn read(path: &Path) -> Result<(Option<Vec<u8>>, Json), Failure> {
    let bytes = match std::fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((None, Json::Null)),
        Err(error) => return Err(failure(ExitCode::Error, path, &error)),
    };
    let name = path.display().to_string();
    let document = parse(&name, &yaml::decode(&bytes));
    Ok((Some(bytes), document.map_err(|reason| Failure::new(ExitCode::BadInput, reason))?))
}

/// Writes the file in place, as kubectl does, because a new file would lose the mode, owner, ACL and
/// links. The backup of `old` is on disk first. A file that was open to everybody becomes private,
/// but one that is shared with a group on purpose stays so.
fn write(path: &Path, old: Option<&[u8]>, new: &[u8]) -> io::Result<()> {
    fs::create_private_dir(fs::parent(path))?;
    let file =
        OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    let mode = file.metadata()?.permissions().mode();
    if mode & OTHER_USERS != 0 {
        file.set_permissions(Permissions::from_mode(mode & !OTHER_USERS & !GROUP))?;
    }
    if let Some(old) = old {
        back_up(path, old)?;
    }
    let replace = |content: &[u8]| {
        file.write_all_at(content, 0)?;
        file.set_len(content.len() as u64)?;
        file.sync_all()
    };
    // The old content still fits if the disk is full. If this fails too, the backup remains.
    replace(new).inspect_err(|_| drop(replace(old.unwrap_or_default())))
}

fn back_up(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut stamp = journal::now_unix_s();
    loop {
        let mut backup = path.as_os_str().to_owned();
        backup.push(format!(".{stamp}~"));
        match fs::create_private_file(Path::new(&backup)) {
            Ok(mut file) => return file.write_all(content).and_then(|()| file.sync_all()),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => stamp += 1,
            Err(error) => return Err(error),
        }
    }
}

fn failure(code: ExitCode, path: &Path, reason: &dyn std::fmt::Display) -> Failure {
    Failure::new(code, format!("{}: {reason}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_kubeconfig_is_saved_once() {
        let dir = tempfile::tempdir().unwrap();
        for cluster in ["first", "second", "second"] {
            replace(&dir.path().join("config"), &cluster.into()).unwrap();
        }
        let files = dir.path().read_dir().unwrap().map(|entry| entry.unwrap().path());
        let texts: Vec<_> = files.map(|path| std::fs::read_to_string(path).unwrap()).collect();
        assert_eq!((texts.len(), texts.concat().matches("first").count()), (2, 1));
    }
}
