//! Determines where a host's K3s comes from: files on the control node, a release downloaded once
//! to the control node, or a release that the host downloads itself.

use std::collections::BTreeMap;
use std::path::PathBuf;

use k3sup_rs_core::error::{ExitCode, Failure, chain};
use k3sup_rs_distribution::release::{
    DownloadError, ReleaseDownloader, check_architecture, check_completeness, check_image_archives,
    expand_path,
};
use serde_json::{Value as Json, json};

use super::versions::VersionChoice;

/// The default for `k3s_artifact_url`.
const ARTIFACT_URL: &str = "https://github.com/k3s-io/k3s/releases/download";

/// The default for `k3s_channel_url`.
const CHANNEL_URL: &str = "https://update.k3s.io/v1-release/channels";

/// The default channel, the same as in K3s's installer.
const CHANNEL_DEFAULT: &str = "stable";

/// The inventory variables that select the K3s source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SourceSettings {
    /// A file, or a mapping from architecture to file.
    binary: Json,
    /// A directory whose files are named as in K3s releases.
    bin_dir: Option<String>,
    /// A file or a list of files, optionally keyed by architecture.
    images: Json,
    version: Option<String>,
    channel: Option<String>,
    downloads_on_hosts: bool,
    artifact_url: Option<String>,
    channel_url: Option<String>,
}

impl SourceSettings {
    /// Reads the settings using `lookup`, which returns a variable's value, or null if it is unset.
    pub(super) fn from_vars(lookup: impl Fn(&str) -> Result<Json, String>) -> Result<Self, String> {
        let text = |name: &str| match lookup(name)? {
            Json::Null => Ok(None),
            Json::String(text) if !text.is_empty() => Ok(Some(text)),
            _ => Err(format!("`{name}` must be a string")),
        };
        let downloads_on_hosts = match text("k3s_download")?.as_deref() {
            None | Some("control") => false,
            Some("hosts") => true,
            Some(_) => return Err("`k3s_download` must be `control` or `hosts`".to_owned()),
        };
        let settings = Self {
            binary: lookup("k3s_binary")?,
            bin_dir: text("k3s_bin_dir")?,
            images: lookup("k3s_airgap_images")?,
            version: text("k3s_version")?,
            channel: text("k3s_channel")?,
            downloads_on_hosts,
            artifact_url: text("k3s_artifact_url")?,
            channel_url: text("k3s_channel_url")?,
        };
        let files = [!settings.binary.is_null(), settings.bin_dir.is_some()];
        let releases = [settings.version.is_some(), settings.channel.is_some()];
        let given = files.iter().chain(&releases).filter(|given| **given).count();
        // A directory may be combined with a version, which then describes its content.
        if given > 1 && !(given == 2 && settings.bin_dir.is_some() && settings.version.is_some()) {
            return Err(
                "set only one of `k3s_binary`, `k3s_bin_dir`, `k3s_version` and `k3s_channel`"
                    .to_owned(),
            );
        }
        if settings.downloads_on_hosts && settings.version.is_none() {
            return Err("`k3s_download: hosts` needs `k3s_version`".to_owned());
        }
        Ok(settings)
    }
}

/// The K3s that the inventory pins for a host. A channel pins nothing: it only selects the version
/// for a new cluster and the target of `upgrade`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PinnedK3s {
    /// A file on the control node, with its version if known.
    File(Option<String>),
    /// A release.
    Release(String),
    /// Nothing is pinned.
    Nothing,
}

/// An architecture as it appears in K3s release file names.
struct ReleaseArchitecture {
    /// As in `sha256sum-amd64.txt`.
    name: &'static str,
    /// As in `k3s-arm64`.
    suffix: &'static str,
}

/// Maps a `uname -m` name to a release architecture, like `setup_verify_arch` in K3s's installer.
fn release(architecture: &str) -> Result<ReleaseArchitecture, String> {
    let (name, suffix) = match architecture {
        "x86_64" | "amd64" => ("amd64", ""),
        "aarch64" | "arm64" => ("arm64", "-arm64"),
        other if other.starts_with("arm") => ("arm", "-armhf"),
        _ => return Err(format!("there is no K3s for {architecture}")),
    };
    Ok(ReleaseArchitecture { name, suffix })
}

/// Resolves K3s sources for hosts, caching lookups that several hosts share.
pub(super) struct K3sSourceResolver {
    downloader: Option<ReleaseDownloader>,
    is_check_mode: bool,
    channels: BTreeMap<String, String>,
    /// The versions detected in files on the control node.
    files: BTreeMap<PathBuf, Option<String>>,
}

impl K3sSourceResolver {
    /// Creates a resolver. If `check` is `true` (check mode), no binary is downloaded.
    pub(super) fn new(check: bool) -> Self {
        Self {
            downloader: None,
            is_check_mode: check,
            channels: BTreeMap::new(),
            files: BTreeMap::new(),
        }
    }

    /// Returns the K3s that `settings` pins for a host of `architecture`.
    pub(super) fn pinned(
        &mut self,
        settings: &SourceSettings,
        architecture: &str,
    ) -> Result<PinnedK3s, Failure> {
        let bad_input = |reason: String| Failure::new(ExitCode::BadInput, reason);
        let file = format!("k3s{}", release(architecture).map_err(bad_input)?.suffix);
        let local = local(settings, architecture, &file).map_err(bad_input)?;
        Ok(match (local, &settings.version) {
            (None, None) => PinnedK3s::Nothing,
            (None, Some(version)) => PinnedK3s::Release(version.clone()),
            (Some(_), Some(version)) => PinnedK3s::File(Some(version.clone())),
            (Some(path), None) => {
                let detect_version = |path: &PathBuf| {
                    k3sup_rs_core::version::k3s_binary_version(&std::fs::read(path).ok()?)
                };
                PinnedK3s::File(self.files.entry(path).or_insert_with_key(detect_version).clone())
            }
        })
    }

    /// Returns the value of `k3s_source` for a host of `architecture`.
    pub(super) async fn resolve(
        &mut self,
        settings: &SourceSettings,
        architecture: &str,
        choice: &VersionChoice,
    ) -> Result<Json, Failure> {
        let bad_input = |reason: String| Failure::new(ExitCode::BadInput, reason);
        let release = release(architecture).map_err(bad_input)?;
        let images = images(settings, &release).map_err(bad_input)?;
        check_images(&images)?;
        let mut source = json!({ "binary": "", "images": images,
            "url": "", "sums_url": "", "file": "", "version": choice.version() });
        let file = format!("k3s{}", release.suffix);
        let mut set = |key: &str, value: Json| {
            if let Some(entry) = source.get_mut(key) {
                *entry = value;
            }
        };
        let version = match choice {
            VersionChoice::Keep(_) => return Ok(source),
            VersionChoice::File(_) => None,
            VersionChoice::Release(version) => Some(version),
        };
        let Some(version) = version else {
            let path = local(settings, architecture, &file).map_err(bad_input)?.unwrap_or_default();
            check_architecture(&path, architecture).map_err(|reason| {
                bad_input(format!("{}: {reason}", path.display())).hint(
                    "specify a binary for each architecture: `k3s_binary: {x86_64: …, \
                         aarch64: …}`",
                )
            })?;
            check_completeness(&path)
                .map_err(|reason| bad_input(format!("{}: {reason}", path.display())))?;
            set("binary", path.to_string_lossy().into());
            return Ok(source);
        };
        let base = settings.artifact_url.as_deref().unwrap_or(ARTIFACT_URL).trim_end_matches('/');
        let folder = format!("{base}/{}", version.replace('+', "%2B"));
        let url = format!("{folder}/{file}");
        let sums_url = format!("{folder}/sha256sum-{}.txt", release.name);
        if settings.downloads_on_hosts {
            set("url", url.into());
            set("sums_url", sums_url.into());
            set("file", file.into());
            return Ok(source);
        }
        let check = self.is_check_mode;
        let downloader = self.downloader().map_err(download_failure)?;
        let path = downloader.fetch_release_file(version, &file, &url, &sums_url, check).await;
        let path = path.map_err(download_failure)?;
        set("binary", path.map_or_default(|path| path.to_string_lossy().into_owned()).into());
        Ok(source)
    }

    /// Returns the version that the channel in `settings` currently resolves to.
    pub(super) async fn channel_version(
        &mut self,
        settings: &SourceSettings,
    ) -> Result<String, Failure> {
        let base = settings.channel_url.as_deref().unwrap_or(CHANNEL_URL).trim_end_matches('/');
        let url = format!("{base}/{}", settings.channel.as_deref().unwrap_or(CHANNEL_DEFAULT));
        if let Some(version) = self.channels.get(&url) {
            return Ok(version.clone());
        }
        let version = self
            .downloader()
            .map_err(download_failure)?
            .resolve_channel(&url)
            .await
            .map_err(download_failure)?;
        self.channels.insert(url, version.clone());
        Ok(version)
    }

    fn downloader(&mut self) -> Result<&ReleaseDownloader, DownloadError> {
        let downloader = match self.downloader.take() {
            Some(downloader) => downloader,
            None => ReleaseDownloader::new("k3s")?,
        };
        Ok(self.downloader.insert(downloader))
    }
}

/// Returns the K3s that an inventory pins for hosts of `architecture`, reading variables through
/// `lookup`.
///
/// # Errors
/// Returns an error if the variables are invalid or a file does not exist.
pub fn pinned_k3s(
    lookup: impl Fn(&str) -> Result<Json, String>,
    architecture: &str,
) -> Result<PinnedK3s, Failure> {
    let settings = SourceSettings::from_vars(lookup)
        .map_err(|reason| Failure::new(ExitCode::BadInput, reason))?;
    K3sSourceResolver::new(true).pinned(&settings, architecture)
}

/// Returns the release that an inventory's channel currently resolves to.
///
/// # Errors
/// Returns an error if the variables are invalid or the channel cannot be resolved.
pub async fn resolve_k3s_channel(
    lookup: impl Fn(&str) -> Result<Json, String>,
) -> Result<String, Failure> {
    let settings = SourceSettings::from_vars(lookup)
        .map_err(|reason| Failure::new(ExitCode::BadInput, reason))?;
    K3sSourceResolver::new(true).channel_version(&settings).await
}

#[expect(clippy::needless_pass_by_value, reason = "`map_err` passes the error by value")]
fn download_failure(error: DownloadError) -> Failure {
    Failure::new(ExitCode::Error, format!("cannot get K3s: {}", chain(&error))).hint(
        "without internet access, set `k3s_binary` or `k3s_bin_dir` (and \
             `k3s_airgap_images`): see docs/guide/air-gap.md",
    )
}

/// Returns the local binary that the inventory specifies, if any.
fn local(
    settings: &SourceSettings,
    architecture: &str,
    file: &str,
) -> Result<Option<PathBuf>, String> {
    let path = match (&settings.binary, &settings.bin_dir) {
        (Json::String(path), _) => expand_path(path),
        (Json::Object(per_architecture), _) => {
            let Some(Json::String(path)) = by_architecture(per_architecture, architecture) else {
                return Err(format!("`k3s_binary` has no entry for {architecture}"));
            };
            expand_path(path)
        }
        (Json::Null, Some(dir)) => expand_path(dir).join(file),
        (Json::Null, None) => return Ok(None),
        _ => return Err("`k3s_binary` must be a path, or paths by architecture".to_owned()),
    };
    if path.is_file() {
        return Ok(Some(path));
    }
    Err(format!("{} does not exist (the K3s binary for {architecture})", path.display()))
}

fn by_architecture<'a>(
    per_architecture: &'a serde_json::Map<String, Json>,
    name: &str,
) -> Option<&'a Json> {
    per_architecture.get(name).or_else(|| per_architecture.get(release(name).ok()?.name))
}

/// Returns the image archives: those that are listed, or else the one in the binary directory.
fn images(settings: &SourceSettings, release: &ReleaseArchitecture) -> Result<Vec<String>, String> {
    let listed = match &settings.images {
        Json::Object(per_architecture) => {
            by_architecture(per_architecture, release.name).unwrap_or(&Json::Null)
        }
        other => other,
    };
    let mut paths: Vec<PathBuf> = match listed {
        Json::Null => Vec::new(),
        Json::String(path) => vec![expand_path(path)],
        Json::Array(items) => {
            let texts = items.iter().map(|item| item.as_str().map(expand_path));
            texts.collect::<Option<_>>().ok_or("`k3s_airgap_images` must be paths")?
        }
        _ => return Err("`k3s_airgap_images` must be paths, or paths by architecture".to_owned()),
    };
    if let (Json::Null, Some(dir)) = (&settings.images, &settings.bin_dir) {
        let name = format!("k3s-airgap-images-{}.tar", release.name);
        let endings = [".zst", ".gz", ""];
        let candidates = endings.map(|ending| expand_path(dir).join(format!("{name}{ending}")));
        paths.extend(candidates.into_iter().find(|path| path.is_file()));
    }
    if let Some(missing) = paths.iter().find(|path| !path.is_file()) {
        return Err(format!("{} does not exist (`k3s_airgap_images`)", missing.display()));
    }
    Ok(paths.iter().map(|path| path.to_string_lossy().into_owned()).collect())
}

/// Checks that K3s can import `images`. It selects the format by the name, and skips other files
/// (`pkg/agent/containerd/watcher.go`).
fn check_images(images: &[String]) -> Result<(), Failure> {
    const CHECKED: [&str; 5] = [".tar", ".tar.gz", ".tgz", ".tar.zst", ".tzst"];
    const OTHERS: [&str; 4] = [".tar.bz2", ".tbz", ".tar.lz4", ".txt"];
    let mut archives = Vec::new();
    for image in images {
        if CHECKED.iter().any(|ending| image.ends_with(ending)) {
            archives.push(PathBuf::from(image));
        } else if !OTHERS.iter().any(|ending| image.ends_with(ending)) {
            let message = format!("K3s would ignore {image} (`k3s_airgap_images`)");
            let endings = [CHECKED.as_slice(), &OTHERS].concat().join(", ");
            return Err(Failure::new(ExitCode::BadInput, message)
                .hint(format!("its name must end in one of {endings}; nothing was changed")));
        }
    }
    check_image_archives(&archives, "k3s_airgap_images")
}

/// Returns the absolute paths in the variables `names`, keyed by variable name. An unset variable
/// yields an empty string.
pub(super) fn files(
    lookup: &impl Fn(&str) -> Result<Json, String>,
    names: &[&str],
) -> Result<Json, String> {
    let mut paths = serde_json::Map::new();
    for name in names {
        let path = match lookup(name)? {
            Json::Null => String::new(),
            Json::String(path) => {
                let path = expand_path(&path);
                if !path.is_file() {
                    return Err(format!("{} does not exist (`{name}`)", path.display()));
                }
                path.to_string_lossy().into_owned()
            }
            _ => return Err(format!("`{name}` must be a path")),
        };
        paths.insert((*name).to_owned(), path.into());
    }
    Ok(Json::Object(paths))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(vars: &Json) -> Result<SourceSettings, String> {
        SourceSettings::from_vars(|name| Ok(vars.get(name).cloned().unwrap_or_default()))
    }

    async fn resolved(vars: &Json, architecture: &str) -> Result<Json, String> {
        let source_settings = settings(vars)?;
        let mut sources = K3sSourceResolver::new(false);
        let named =
            sources.pinned(&source_settings, architecture).map_err(|failure| failure.message)?;
        let choice = match named {
            PinnedK3s::File(version) => VersionChoice::File(version),
            PinnedK3s::Release(version) => VersionChoice::Release(version),
            PinnedK3s::Nothing => VersionChoice::Keep(None),
        };
        let found = sources.resolve(&source_settings, architecture, &choice).await;
        found.map_err(|failure| failure.message)
    }

    #[tokio::test]
    async fn files_are_found_by_architecture() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().to_string_lossy().into_owned();
        for name in ["k3s", "k3s-arm64", "index.json", "k3s-airgap-images-arm64.tar.gz"] {
            std::fs::write(dir.path().join(name), "#!/bin/sh\n").unwrap();
        }
        let by_dir = json!({ "k3s_bin_dir": root });
        let damaged = resolved(&by_dir, "aarch64").await.unwrap_err();
        assert!(damaged.contains("is not a usable image archive"), "{damaged}");
        let mut tar = std::process::Command::new("tar");
        tar.args(["-czf", "k3s-airgap-images-arm64.tar.gz", "index.json"]).current_dir(&dir);
        assert!(tar.status().unwrap().success());
        let x86 = resolved(&by_dir, "x86_64").await.unwrap();
        assert_eq!((&x86["binary"], &x86["images"]), (&json!(format!("{root}/k3s")), &json!([])));
        let arm = resolved(&by_dir, "aarch64").await.unwrap();
        assert_eq!(arm["binary"], json!(format!("{root}/k3s-arm64")));
        assert_eq!(arm["images"], json!([format!("{root}/k3s-airgap-images-arm64.tar.gz")]));
        let map = json!({ "k3s_binary": { "amd64": format!("{root}/k3s") } });
        assert_eq!(resolved(&map, "x86_64").await.unwrap()["binary"], x86["binary"]);
        let none = resolved(&map, "aarch64").await.unwrap_err();
        assert_eq!(none, "`k3s_binary` has no entry for aarch64");
        assert!(
            resolved(&by_dir, "armv7l").await.unwrap_err().contains("k3s-armhf does not exist")
        );
        for none in ["riscv64", "s390x"] {
            let refused = resolved(&by_dir, none).await.unwrap_err();
            assert!(refused.contains(&format!("no K3s for {none}")), "{refused}");
        }
    }

    #[tokio::test]
    async fn a_binary_for_another_machine_is_refused_before_it_is_pushed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("k3s");
        let mut header = vec![0x7f, b'E', b'L', b'F', 2, 1];
        header.resize(18, 0);
        header.extend([0xb7, 0]);
        std::fs::write(&path, header).unwrap();
        let vars = json!({ "k3s_binary": path.to_str().unwrap() });
        assert!(resolved(&vars, "aarch64").await.is_ok());
        let refused = resolved(&vars, "x86_64").await.unwrap_err();
        assert!(refused.ends_with("it is built for aarch64, but the host is x86_64"), "{refused}");
    }

    #[tokio::test]
    async fn downloading_hosts_get_the_release_urls() {
        let vars = json!({ "k3s_version": "v1.36.3+k3s1", "k3s_download": "hosts" });
        let source = resolved(&vars, "aarch64").await.unwrap();
        assert_eq!(source["url"], format!("{ARTIFACT_URL}/v1.36.3%2Bk3s1/k3s-arm64"));
        assert_eq!(
            source["sums_url"],
            format!("{ARTIFACT_URL}/v1.36.3%2Bk3s1/sha256sum-arm64.txt")
        );
        assert_eq!((&source["file"], &source["binary"]), (&json!("k3s-arm64"), &json!("")));
    }

    #[test]
    fn conflicting_or_invalid_settings_are_rejected() {
        for vars in [
            json!({ "k3s_binary": "a", "k3s_version": "v1" }),
            json!({ "k3s_version": "v1", "k3s_channel": "stable" }),
            json!({ "k3s_download": "hosts" }),
            json!({ "k3s_download": "elsewhere", "k3s_version": "v1" }),
            json!({ "k3s_version": 1.3 }),
        ] {
            assert!(settings(&vars).is_err(), "{vars}");
        }
        assert!(settings(&json!({ "k3s_bin_dir": "a", "k3s_version": "v1" })).is_ok());
    }
}
