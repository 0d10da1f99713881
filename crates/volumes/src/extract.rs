//! Takes one file or directory out of a backup, into a private file that the control node collects.

use std::path::{Path, PathBuf};
use std::time::Duration;

use k3sup_rs_core::fs::{create_private_dir, remove_file};
use serde::{Deserialize, Serialize};

use crate::json::text;
use crate::restic::{Restic, TRANSFER_TIMEOUT};
use crate::{Backup, Config, Result, at};

/// The share of the disk that stays free, in percent. The kubelet evicts pods below 5.
const FREE_PERCENT_MIN: u64 = 7;

const LIST_TIMEOUT: Duration = Duration::from_mins(10);

/// The number of other names that an error lists.
const NAMES_MAX: usize = 20;

/// The outcome of a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Extraction {
    /// The content of a file is at this path.
    File(PathBuf),
    /// A tar archive with the content of a directory is at this path.
    Directory(PathBuf),
    /// The backup has no such file or directory. Its parent has these names.
    Missing(Vec<String>),
}

/// Extracts `path`, which is relative to the volume's root, and empty for all of it.
pub(crate) async fn run(config: &Config, backup: &Backup, path: &str) -> Result<Extraction> {
    let restic = Restic { config, lock: None };
    let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
    let parent = format!("{}/{parent}", backup.path);
    let parent = parent.trim_end_matches('/');
    let mut is_directory = true;
    if !path.is_empty() {
        let mut nodes = restic.call(&["ls", "--no-lock", &backup.id, parent], LIST_TIMEOUT).await?;
        nodes.retain(|node| Path::new(text(node, "/path")).parent() == Some(Path::new(parent)));
        match nodes.iter().find(|node| text(node, "/name") == name).map(|node| text(node, "/type"))
        {
            Some(kind @ ("dir" | "file")) => is_directory = kind == "dir",
            Some(kind) => {
                return Err(format!("{path} is a {kind}; fetch the directory that has it"));
            }
            None => {
                let names = nodes.iter().take(NAMES_MAX).map(|node| text(node, "/name").to_owned());
                return Ok(Extraction::Missing(names.collect()));
            }
        }
    }

    let directory = config.directory.join("extracts");
    create_private_dir(&directory).map_err(at(&directory))?;
    remove_abandoned(&directory).map_err(at(&directory))?;
    let file = directory.join(hex::encode(rand::random::<[u8; 8]>()));
    let (tree, member) = if is_directory {
        (format!("{parent}/{name}"), "/".to_owned())
    } else {
        (parent.to_owned(), format!("/{name}"))
    };
    let (tree, target) = (format!("{}:{tree}", backup.id), file.to_string_lossy());
    let arguments = ["dump", "--no-lock", "--target", &target, &tree, &member];
    let result = tokio::select! {
        result = restic.call(&arguments, TRANSFER_TIMEOUT) => result.map(drop),
        reason = lack_of_space(&directory) => Err(reason),
    };
    if result.is_err() {
        remove_file(&file).map_err(at(&file))?;
    }
    result.map(|()| if is_directory { Extraction::Directory(file) } else { Extraction::File(file) })
}

/// Deletes the files that a killed command has not collected.
fn remove_abandoned(directory: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if entry.metadata()?.modified()?.elapsed().is_ok_and(|age| age > TRANSFER_TIMEOUT) {
            remove_file(&entry.path())?;
        }
    }
    Ok(())
}

/// Returns once the disk of `directory` is nearly full.
async fn lack_of_space(directory: &Path) -> String {
    loop {
        match rustix::fs::statvfs(directory) {
            Ok(disk)
                if disk.f_bavail.saturating_mul(100)
                    >= disk.f_blocks.saturating_mul(FREE_PERCENT_MIN) => {}
            Ok(_) => {
                return format!(
                    "the disk of {} is too full; fetch less at a time, or use restic with `k3sup-rs volume env`",
                    directory.display()
                );
            }
            Err(error) => return at(directory)(error.into()),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
