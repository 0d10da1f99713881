//! Downloads and verifies the files of one volume.

use std::path::{Path, PathBuf};

use k3sup_rs_core::fs::local_mounts::without_links;
use k3sup_rs_core::fs::parent;

use crate::directory::{Directory, OWN_PREFIX, device, staged};
use crate::json::{items, text};
use crate::restic::{Restic, TRANSFER_TIMEOUT};
use crate::{Backup, Config, NodeState, Result, at, attributes, repository};

/// The backup of another claim whose directory is the volume's, or is inside it.
pub(crate) struct Inner {
    /// Its path in the volume.
    pub(crate) place: PathBuf,
    pub(crate) backup: Backup,
}

pub(crate) struct Download<'a> {
    restic: &'a Restic<'a>,
    directory: &'a Directory,
    backup: &'a Backup,
    may_fill_disk: bool,
    /// Whether the host has SELinux and the backup has no labels. restic would try to remove them.
    needs_labels: bool,
}

impl<'a> Download<'a> {
    pub(crate) async fn new(
        restic: &'a Restic<'a>,
        directory: &'a Directory,
        backup: &'a Backup,
        may_fill_disk: bool,
    ) -> Self {
        let needs_labels =
            attributes::is_labelled(&restic.config.directory) && !has_labels(restic, backup).await;
        Self { restic, directory, backup, may_fill_disk, needs_labels }
    }

    /// Downloads into the staging directory, and returns the root of the tree.
    pub(crate) async fn beside(&self, inner: &[Inner]) -> Result<PathBuf> {
        let tree = self.directory.start_staging().map_err(at(&self.directory.staging))?;
        self.run(&self.backup.id, &tree, &[]).await?;
        let root = staged(&tree, Path::new(&self.backup.path)).map_err(at(&tree))?;
        self.overlay(&root, inner).await.map(|()| tree)
    }

    /// Downloads into the directory itself, because files cannot move to the file systems that are mounted
    /// inside it. Returns the place of the files that it had, which an interrupted restore has left or an
    /// application has written since.
    pub(crate) async fn in_place(&self, inner: &[Inner]) -> Result<Option<PathBuf>> {
        let (directory, source) = (self.directory, Path::new(&self.backup.path));
        if source.file_name() != directory.path.file_name() {
            return Err(format!(
                "it has mount points, so it takes only the backup of a directory of its name, not of {}",
                source.display()
            ));
        }
        directory
            .start_staging()
            .and_then(|_| directory.start_moving())
            .map_err(at(&directory.staging))?;
        let aside = directory.has_files()?.then(|| directory.move_aside_across_mounts());
        let aside = aside.transpose().map_err(at(&directory.path))?;
        // The root of a restored tree loses its owner and mode, so the tree starts one level higher.
        let tree = format!("{}:{}", self.backup.id, parent(source).display());
        let download = async {
            self.run(&tree, parent(&directory.path), &[]).await?;
            self.overlay(&directory.path, inner).await?;
            directory.finish_moving().map_err(at(&directory.path))
        };
        match (download.await, aside) {
            (Err(reason), Some(aside)) => {
                Err(format!("{reason}; its former files are in {}", aside.display()))
            }
            (result, aside) => result.map(|()| aside),
        }
    }

    /// Replaces parts of the downloaded volume at `root`.
    async fn overlay(&self, root: &Path, inner: &[Inner]) -> Result<()> {
        let own = format!("--exclude={OWN_PREFIX}*");
        for Inner { place, backup } in inner {
            let target = root.join(place);
            if without_links(&target).map_err(at(&target))? != target {
                return Err(format!(
                    "the backup {} has a link in the place of {}",
                    self.backup.id, backup.claim
                ));
            }
            self.run(&format!("{}:{}", backup.id, backup.path), &target, &["--delete", &own])
                .await?;
        }
        Ok(())
    }

    async fn run(&self, tree: &str, target: &Path, options: &[&str]) -> Result<()> {
        let (target, without_labels) =
            (target.to_string_lossy(), format!("--exclude-xattr={}", attributes::LABEL));
        let mut arguments =
            vec!["restore", "--no-lock", "--sparse", "--verify", "--target", &target, tree];
        arguments.extend(
            options.iter().copied().chain(self.needs_labels.then_some(without_labels.as_str())),
        );
        let watch = |status: &str| {
            self.restic.config.report_progress(&format!("{}: {status}", self.backup.claim));
            self.check_space()
        };
        if let Err(reason) = self.restic.run(&arguments, TRANSFER_TIMEOUT, &watch).await?.success()
        {
            // A full disk must not stay full during the check.
            self.directory.discard_staged().map_err(at(&self.directory.staging))?;
            return Err(self.with_damage(reason).await);
        }
        self.check_space()
    }

    /// Labels the files once they are in their place, if the backup could not.
    pub(crate) async fn relabel(&self) -> Result<()> {
        let path = &self.directory.path;
        if self.needs_labels { attributes::relabel(path).await.map_err(at(path)) } else { Ok(()) }
    }

    /// Adds to the `reason` of a failed download whether the repository is damaged, and records that.
    async fn with_damage(&self, reason: String) -> String {
        let mut state = NodeState::read(self.restic.config);
        if repository::check(self.restic, &mut state, "--with-cache").await.is_ok()
            || !state.is_damaged
        {
            return reason;
        }
        let _ = state.write(self.restic.config);
        format!("{reason}; {}", NodeState::DAMAGE)
    }

    /// Fails before the kubelet would evict pods. The size of sparse files cannot be known in advance.
    fn check_space(&self) -> Result<()> {
        let Config { directory: own, reserve_percent, .. } = self.restic.config;
        let Directory { staging, mount_point, .. } = self.directory;
        let is_short = rustix::fs::statvfs(staging)
            .is_ok_and(|it| it.f_bavail * 100 < it.f_blocks * reserve_percent);
        if is_short && !self.may_fill_disk && device(staging) == device(own) {
            return Err(format!(
                "it would leave less than {reserve_percent} % of {} free, and the kubelet would evict pods; free some space",
                mount_point.display()
            ));
        }
        Ok(())
    }
}

/// Returns whether the volume had SELinux labels when it was saved.
async fn has_labels(restic: &Restic<'_>, backup: &Backup) -> bool {
    let tree = format!("{}:{}", backup.id, parent(Path::new(&backup.path)).display());
    let tree = restic.read(&["cat", "tree", &tree]).await.unwrap_or_default();
    let tree = serde_json::from_str(&tree).unwrap_or_default();
    items(&tree, "/nodes/0/extended_attributes")
        .iter()
        .any(|it| text(it, "/name") == attributes::LABEL)
}
