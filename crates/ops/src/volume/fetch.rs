//! Copies one file or directory from a volume's backup to the control node. The volume is not touched.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_core::fs::{create_private_dir, create_private_file, parent};
use k3sup_rs_protocol::Change;
use k3sup_rs_volumes::{Backup, Extraction, Request};

use super::node::{NodeSession, open_through_server};
use super::report::list;
use crate::Context;
use crate::client::HostClient;
use crate::cluster_state::io_failure;
use crate::failures::bad_input;
use crate::scratch::Scratch;

const PART_BYTES: u32 = 4 << 20;

/// A request for a part of a backup.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct VolumeFetchRequest {
    /// The claim: `namespace/name`, or a unique name.
    pub claim: String,
    /// The file or directory, relative to the volume's root.
    pub path: String,
    /// The ID of one of the claim's backups. By default, the newest complete one.
    pub backup: Option<String>,
    /// The new file or directory. By default, it has the same name in the working directory.
    pub destination: Option<PathBuf>,
}

/// Fetches the part, and returns its new path and the backup that it is from.
pub async fn fetch(
    context: &Context,
    request: &VolumeFetchRequest,
) -> Result<(PathBuf, Backup), Failure> {
    let parts: Vec<&str> = request.path.split('/').filter(|it| !["", "."].contains(it)).collect();
    if parts.contains(&"..") {
        return Err(bad_input(format!("{} leaves the volume", request.path))
            .hint("name a path below the volume's root"));
    }
    let name = parts.last().copied().or(request.claim.rsplit('/').next()).unwrap_or_default();
    let destination = match &request.destination {
        Some(path) if !path.is_dir() => path.clone(),
        directory => directory.clone().unwrap_or_default().join(name),
    };
    let require_new = || match destination.symlink_metadata() {
        Ok(_) => Err(bad_input(format!("{} exists", destination.display()))
            .hint("name a new path with --to")),
        Err(_) => Ok(()),
    };
    require_new()?;
    if !parent(&destination).is_dir() {
        return Err(bad_input(format!("{} is not a directory", parent(&destination).display()))
            .hint("create it, or name another path with --to"));
    }
    let scratch = Scratch::create_in(parent(&destination))?;

    let (node, backup) = select(context, request).await?;
    let inventory = &context.inventory()?;
    let connector = &context.connector(inventory)?;
    let own = match inventory.host(&node) {
        Some(host) => NodeSession::open(inventory, connector, host, &node).await.ok(),
        None => None,
    };
    let mut session = match own {
        Some(session) => session,
        // The node may be dead, or have left.
        None => open_through_server(inventory, connector, &node).await?,
    };
    let extract = Request::Extract(Box::new(backup.clone()), parts.join("/"));
    let (source, is_directory) = match session.perform(context, &extract).await? {
        Extraction::File(path) => (path, false),
        Extraction::Directory(path) => (path, true),
        Extraction::Missing(names) => return Err(missing(request, &backup, &names)),
    };
    let (source, copy) = (source.to_string_lossy().into_owned(), scratch.path().join("copy"));
    let downloaded = download(&mut session.client, &source, &copy).await;
    let removed = session.client.apply(vec![Change::Remove { path: source }]).await;
    downloaded?;
    removed?;

    let failed = |error: io::Error| io_failure(&destination, &error);
    let copy = if is_directory { unpack(&copy).map_err(failed)? } else { copy };
    require_new()?;
    std::fs::rename(copy, &destination).map_err(failed)?;
    Ok((destination, backup))
}

/// Returns the requested backup, and the node whose repository has it.
async fn select(
    context: &Context,
    request: &VolumeFetchRequest,
) -> Result<(String, Backup), Failure> {
    let found = list(context, std::slice::from_ref(&request.claim)).await?;
    for report in found.volumes.iter().chain(&found.unclaimed) {
        let backup = match &request.backup {
            Some(id) => report.backups.iter().chain(&report.last).find(|it| id.starts_with(&it.id)),
            None => report.last.as_ref(),
        };
        if let Some((node, backup)) = report.node.as_ref().zip(backup) {
            return Ok((node.clone(), backup.clone()));
        }
    }
    let which =
        request.backup.as_ref().map_or("complete backup".to_owned(), |id| format!("backup {id}"));
    let lines = [vec![format!("found no {which} of {}", request.claim)], found.problems].concat();
    Err(bad_input(lines.join("\n"))
        .hint(format!("`k3sup-rs volume ls {}` lists its backups", request.claim)))
}

fn missing(request: &VolumeFetchRequest, backup: &Backup, names: &[String]) -> Failure {
    let names = names.join(", ").replace(char::is_control, " ");
    let others =
        if names.is_empty() { String::new() } else { format!("; that directory has {names}") };
    bad_input(format!("the backup {backup} has no {}{others}", request.path)).hint(format!(
        "the path starts at the volume's root, not at the container's; `k3sup-rs volume ls {}` lists earlier backups for --backup",
        request.claim
    ))
}

async fn download(client: &mut HostClient<'_>, source: &str, copy: &Path) -> Result<(), Failure> {
    let failed = |error: io::Error| io_failure(copy, &error);
    let (mut file, mut offset) = (create_private_file(copy).map_err(failed)?, 0);
    loop {
        let part = client.read_part(source.to_owned(), offset, PART_BYTES).await?;
        let part = part.ok_or_else(|| {
            Failure::new(
                ExitCode::HostFailed,
                format!("{}: {source} has disappeared", client.host()),
            )
        })?;
        if part.is_empty() {
            return file.sync_all().map_err(failed);
        }
        file.write_all(&part).map_err(failed)?;
        offset += part.len() as u64;
    }
}

/// Unpacks `archive` into a private directory beside it. The library writes nothing outside that.
fn unpack(archive: &Path) -> io::Result<PathBuf> {
    let tree = archive.with_file_name("tree");
    create_private_dir(&tree)?;
    tar::Archive::new(io::BufReader::new(File::open(archive)?)).unpack(&tree)?;
    Ok(tree)
}
