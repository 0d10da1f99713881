//! Keeps the images of the archives in `agent/images` in containerd.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use k3sup_rs_executor::files::PART_SUFFIX;

use super::containerd::{self, SOCKET};
use super::health::Health;
use super::pause_image::PauseImage;
use super::process;

/// The name under which the first import reports its health.
pub(super) const NAME: &str = "the image import";

/// The label that exempts an image from the kubelet's garbage collection.
const PINNED: &str = "io.cri-containerd.pinned";

/// The label that tells the node's pins from those of others.
const PINNED_BY_NODE: &str = "k3sup.io/pinned";

const CTR_ARGUMENTS: [&str; 5] = ["--address", SOCKET, "--namespace", "k8s.io", "images"];

/// The interval at which the directory is read.
const SCAN_INTERVAL: Duration = Duration::from_millis(500);

/// The interval at which deleted images are imported again. Early releases of containerd 1.6 and 1.7
/// ignore pins.
const REPAIR_INTERVAL: Duration = Duration::from_secs(60);

/// A failed import is retried after this multiple of its duration, which bounds its share of the CPU.
const RETRY_FACTOR: u32 = 20;

/// The longest time that the kubelet waits for the first import.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(240);

/// Parts of containerd's errors for an import that has continued the layer of another.
const PARTIAL_LAYER: [&str; 2] = ["unexpected commit size", "unable to resume write"];

/// Part of containerd's error for content that its database lists, but whose file is gone.
const LOST_CONTENT: &str = "blob not found";

/// The path, size and modification time of an archive.
pub(super) type ArchiveVersion = (PathBuf, u64, SystemTime);

/// The digest of each image, by its name.
type Digests = BTreeMap<String, String>;

enum ImportOutcome {
    Images(Digests),
    Failed { warning: String, retry_at: Instant },
}

pub(super) struct ImageImporter {
    pub(super) directory: PathBuf,
    pub(super) snapshotter: String,
    pub(super) pause: PauseImage,
}

impl ImageImporter {
    /// Follows the directory. Returns only if the worker must start over.
    pub(super) async fn maintain(&self, health: &Health) -> String {
        let mut following = std::pin::pin!(self.follow(health));
        if let Ok(reason) = tokio::time::timeout(STARTUP_TIMEOUT, &mut following).await {
            return reason;
        }
        health.set(NAME, Ok(()));
        following.await
    }

    async fn follow(&self, health: &Health) -> String {
        health.wait_until(containerd::NAME, true).await;
        let mut outcomes = self.earlier_imports().await.unwrap_or_default();
        loop {
            health.wait_until(containerd::NAME, true).await;
            let archives = list_archives(&self.directory);
            self.import_missing(&archives, &mut outcomes).await;
            let (mut images, mut warnings) = (BTreeSet::new(), Vec::new());
            for outcome in outcomes.values() {
                match outcome {
                    ImportOutcome::Images(names) => images.extend(names.keys().cloned()),
                    ImportOutcome::Failed { warning, .. } => warnings.push(warning.clone()),
                }
            }
            if let Some(image) = self.pause.adopt(&images) {
                return format!("containerd is restarted to use the imported image {image}");
            }
            // The images of an archive that cannot be read are unknown, and so stay pinned.
            if let Err(error) = self.pin(&images, warnings.is_empty()).await
                && !images.is_empty()
            {
                tracing::warn!("images: cannot pin the imported images: {error}");
            }
            health.set_warnings("images", warnings);
            health.set_imported(&self.directory, archives.clone());
            health.set(NAME, Ok(()));
            let finished_at = Instant::now();
            while list_archives(&self.directory) == archives
                && finished_at.elapsed() < REPAIR_INTERVAL
            {
                tokio::time::sleep(SCAN_INTERVAL).await;
            }
        }
    }

    async fn import_missing(
        &self,
        archives: &BTreeSet<ArchiveVersion>,
        outcomes: &mut BTreeMap<ArchiveVersion, ImportOutcome>,
    ) {
        outcomes.retain(|archive, _| archives.contains(archive));
        let present = if outcomes.is_empty() { None } else { list("name").await.ok() };
        outcomes.retain(|_, outcome| match outcome {
            ImportOutcome::Images(names) => {
                present.as_ref().is_none_or(|it| names.keys().all(|name| it.contains(name)))
            }
            ImportOutcome::Failed { retry_at, .. } => Instant::now() < *retry_at,
        });
        let missing: Vec<_> = archives.iter().filter(|it| !outcomes.contains_key(*it)).collect();
        if missing.is_empty() {
            return;
        }
        // An import that is cut off may leave an image without its layers.
        let _ = std::fs::remove_file(self.cache_file());
        for archive in missing {
            let started_at = Instant::now();
            let mut result = self.import(&archive.0).await;
            // An interrupted import leaves a partial layer under a name that all archives share. The
            // next import fails on it, and discards it.
            let error = result.as_ref().err().map_or_default(ToString::to_string);
            if PARTIAL_LAYER.iter().any(|part| error.contains(part)) {
                result = self.import(&archive.0).await;
            }
            let outcome = match result {
                Ok(names) => ImportOutcome::Images(names),
                Err(error) => ImportOutcome::Failed {
                    warning: describe_failure(&archive.0, &error.to_string()),
                    retry_at: Instant::now() + started_at.elapsed() * RETRY_FACTOR,
                },
            };
            outcomes.insert(archive.clone(), outcome);
        }
        let imported = outcomes.iter().filter_map(|(archive, outcome)| match outcome {
            ImportOutcome::Images(digests) => Some((archive, digests)),
            ImportOutcome::Failed { .. } => None,
        });
        // Without the file, the next start imports everything again.
        let text = serde_json::to_vec(&imported.collect::<Vec<_>>()).unwrap_or_default();
        let _ = std::fs::write(self.cache_file(), text);
    }

    /// The file does not outlast a reboot, so that images which a power cut has damaged are repaired.
    fn cache_file(&self) -> PathBuf {
        Path::new(SOCKET).with_file_name(format!("imported-{}.json", self.snapshotter))
    }

    /// Returns the imports from before the node's restart, if all their archives and images are
    /// unchanged. Archives may share names, so otherwise all are imported again in order.
    async fn earlier_imports(&self) -> Option<BTreeMap<ArchiveVersion, ImportOutcome>> {
        let earlier: Vec<(ArchiveVersion, Digests)> =
            serde_json::from_slice(&std::fs::read(self.cache_file()).ok()?).ok()?;
        let present = listed_digests(&ctr(&["list"]).await.ok()?);
        let is_unchanged = earlier.iter().map(|it| &it.0).eq(&list_archives(&self.directory))
            && earlier.iter().flat_map(|it| &it.1).all(|(name, it)| present.get(name) == Some(it));
        is_unchanged
            .then(|| earlier.into_iter().map(|it| (it.0, ImportOutcome::Images(it.1))).collect())
    }

    /// Imports an archive, and returns its images.
    async fn import(&self, archive: &Path) -> io::Result<Digests> {
        // Since 2.0, the default is the transfer service, which unpacks only for the default
        // snapshotter and abbreviates names. 1.6 lacks the flag.
        let has_local = ctr(&["import", "--help"]).await?.contains("--local");
        let (mut content, (reader, mut writer)) = (decompressed(archive)?, io::pipe()?);
        let running = tokio::process::Command::new("ctr")
            .args(CTR_ARGUMENTS)
            .args(["import", "--snapshotter", &self.snapshotter])
            .args(has_local.then_some("--local"))
            .arg("-")
            .stdin(reader)
            .kill_on_drop(true)
            .output();
        let copying = tokio::task::spawn_blocking(move || io::copy(&mut content, &mut writer));
        let (output, copied) = (running.await?, copying.await?);
        if !output.status.success() {
            let message = String::from_utf8_lossy(&output.stderr);
            let unreadable = copied.err().filter(|error| error.kind() != io::ErrorKind::BrokenPipe);
            let message = match message.lines().last().unwrap_or("ctr was killed") {
                line if line.contains("might be filtered out") => {
                    format!("it has no image for {}", std::env::consts::ARCH)
                }
                line => line.to_owned(),
            };
            return Err(unreadable.unwrap_or_else(|| io::Error::other(message)));
        }
        let names = imported_digests(&String::from_utf8_lossy(&output.stdout));
        if names.is_empty() {
            return Err(io::Error::other("it contains no image with a name"));
        }
        tracing::info!("images: imported {}", archive.display());
        Ok(names)
    }

    /// Pins `images`. If that set `is_complete`, also removes the node's other pins.
    async fn pin(&self, images: &BTreeSet<String>, is_complete: bool) -> io::Result<()> {
        let pinned = list(&format!("labels.\"{PINNED_BY_NODE}\"==pinned")).await?;
        let released =
            pinned.difference(images).filter(|it| is_complete && **it != self.pause.name);
        // An empty value removes a label.
        let mut changes: Vec<_> = released.map(|image| (image, "")).collect();
        changes.extend(images.difference(&pinned).map(|image| (image, "pinned")));
        for (image, value) in changes {
            let [theirs, ours] = [PINNED, PINNED_BY_NODE].map(|label| format!("{label}={value}"));
            ctr(&["label", image, &theirs, &ours]).await?;
        }
        Ok(())
    }
}

pub(super) fn list_archives(directory: &Path) -> BTreeSet<ArchiveVersion> {
    let version = |path: PathBuf| {
        let metadata = path.metadata().ok().filter(std::fs::Metadata::is_file)?;
        Some((path, metadata.len(), metadata.modified().ok()?))
    };
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let complete = entries.filter(|it| !is_unfinished_copy(&it.file_name().to_string_lossy()));
    complete.filter_map(|entry| version(entry.path())).collect()
}

/// Returns the warning about a failed import, with the remedy for its cause.
fn describe_failure(archive: &Path, error: &str) -> String {
    let remedy = if error.contains(LOST_CONTENT) {
        "containerd has lost files: stop the node, run `k3sup-killall.sh`, move agent/containerd in \
         its data directory aside, which holds only images and containers"
    } else {
        "delete the file, correct kubernetes_images if it lists it"
    };
    format!("cannot import {}: {error}; {remedy}, and run `k3sup-rs up`", archive.display())
}

async fn ctr(arguments: &[&str]) -> io::Result<String> {
    let arguments = [&CTR_ARGUMENTS, arguments].concat();
    process::output(Path::new("ctr"), &arguments).await.map_err(io::Error::other)
}

/// Returns the names of the images that match a containerd filter.
async fn list(filter: &str) -> io::Result<BTreeSet<String>> {
    Ok(ctr(&["list", "--quiet", filter]).await?.lines().map(str::to_owned).collect())
}

/// Reads lines of the form `unpacking NAME (DIGEST)...done`.
fn imported_digests(output: &str) -> Digests {
    let image = |line: &str| {
        let name = line.strip_prefix("unpacking ")?.split(' ').next()?;
        Some((name.to_owned(), line.split(['(', ')']).nth(1).unwrap_or_default().to_owned()))
    };
    output.lines().filter_map(image).collect()
}

/// Reads a table that starts with the columns `REF`, `TYPE` and `DIGEST`.
fn listed_digests(output: &str) -> Digests {
    let rows = output.lines().map(str::split_whitespace);
    rows.filter_map(|mut row| Some((row.next()?.to_owned(), row.nth(1)?.to_owned()))).collect()
}

/// Opens an archive. Its first bytes tell the compression.
fn decompressed(path: &Path) -> io::Result<Box<dyn Read + Send>> {
    let mut file = BufReader::new(File::open(path)?);
    Ok(match file.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(file)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Box::new(zstd::Decoder::with_buffer(file)?),
        _ => Box::new(file),
    })
}

/// Returns whether a file is still being written: by rsync, or by `up` in one or several requests.
fn is_unfinished_copy(name: &str) -> bool {
    name.starts_with('.') || name.ends_with(PART_SUFFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_is_not_imported_while_it_is_copied() {
        let names = ["web.tar", ".web.tar.a1b2", "web.tar.k3sup-part"];
        assert_eq!(names.map(is_unfinished_copy), [false, true, true]);
    }

    #[test]
    fn archives_are_decompressed_whatever_their_names() {
        let (file, content) = (tempfile::NamedTempFile::new().unwrap(), b"layers".as_slice());
        let mut gzip = Vec::new();
        let mut encoder = flate2::read::GzEncoder::new(content, flate2::Compression::fast());
        encoder.read_to_end(&mut gzip).unwrap();
        for bytes in [content.to_vec(), gzip, zstd::encode_all(content, 1).unwrap()] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(io::read_to_string(decompressed(file.path()).unwrap()).unwrap(), "layers");
        }
    }

    #[test]
    fn an_archive_is_not_blamed_for_files_that_containerd_has_lost() {
        let describe = |error| describe_failure(Path::new("web.tar"), error);
        let lost = describe("ctr: unable to resolve platform: blob not found: not found");
        assert!(lost.contains("move agent/containerd") && !lost.contains("delete"), "{lost}");
        assert!(describe("ctr: unexpected EOF").contains("delete the file"));
    }
}
