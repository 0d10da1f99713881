//! Finds the programs of a Kubernetes release: in `kubernetes_bin_dir`, or in the download cache.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use k3sup_rs_core::digest::Sha256;
use k3sup_rs_core::error::{ExitCode, Failure, chain};
use k3sup_rs_distribution::release::{
    DownloadError, ReleaseDownloader, check_architecture, check_completeness, check_image_archives,
    check_once, expand_path, program_version,
};
use k3sup_rs_protocol::layout::Role;
use k3sup_rs_template::{Engine, Vars};
use serde_json::{Value as Json, json};

use super::versions::VersionChoice;
use super::{NodePlan, VERSION, bad_input};

/// The default for `kubernetes_artifact_url`.
const ARTIFACT_URL: &str = "https://dl.k8s.io/release";

/// The inventory variables that select a release.
pub(super) struct ReleaseSettings {
    pub(super) version: String,
    /// A directory, or a mapping from architecture to directory.
    bin_dir: Json,
    /// A list of files, optionally keyed by architecture.
    images: Json,
    artifact_url: Json,
}

impl ReleaseSettings {
    /// Reads the settings, or returns `None` if the host has no version.
    pub(super) fn from_vars(engine: &Engine, vars: &Vars) -> Result<Option<Self>, String> {
        let value = |name: &str| {
            let evaluated =
                engine.evaluate(&json!(format!("{{{{ {name} | default(none) }}}}")), vars);
            evaluated.map(|evaluated| evaluated.value).map_err(|error| format!("`{name}`: {error}"))
        };
        let Json::String(version) = value(VERSION)? else { return Ok(None) };
        Ok(Some(Self {
            version,
            bin_dir: value("kubernetes_bin_dir")?,
            images: value("kubernetes_images")?,
            artifact_url: value("kubernetes_artifact_url")?,
        }))
    }
}

/// Returns the name that Kubernetes's releases have for `architecture`, as `uname -m` names it.
fn release_architecture(architecture: &str) -> Option<&'static str> {
    [
        ("x86_64", "amd64"),
        ("aarch64", "arm64"),
        ("arm64", "arm64"),
        ("ppc64le", "ppc64le"),
        ("s390x", "s390x"),
    ]
    .into_iter()
    .find_map(|(name, release)| (name == architecture).then_some(release))
}

/// Returns the part of a value that applies to `architecture`.
fn for_architecture<'a>(value: &'a Json, architecture: &str) -> Option<&'a Json> {
    match value {
        Json::Object(values) => {
            values.get(architecture).or_else(|| values.get(release_architecture(architecture)?))
        }
        value => Some(value),
    }
}

/// Resolves the programs of nodes, and checks each file once.
pub(super) struct ReleaseResolver {
    is_check_mode: bool,
    /// The file for each path or URL. A check does not download, and so may have none.
    programs: BTreeMap<String, Option<PathBuf>>,
    /// Why the servers get no kubectl.
    pub(super) kubectl_error: Option<Failure>,
}

impl ReleaseResolver {
    pub(super) fn new(is_check_mode: bool) -> Self {
        Self { is_check_mode, programs: BTreeMap::new(), kubectl_error: None }
    }

    pub(super) fn would_download(&self) -> bool {
        self.programs.values().any(Option::is_none)
    }

    /// Returns the value of `kubernetes_source` for `node`.
    pub(super) async fn resolve(
        &mut self,
        node: &NodePlan,
        choice: &VersionChoice,
    ) -> Result<Json, Failure> {
        let mut programs = Vec::new();
        for name in node.programs().into_iter().filter(|_| !choice.is_kept) {
            let path = self.program(node, name).await?;
            programs.extend(path.map(
                |path| json!({ "name": name, "path": path, "is_executable": is_executable(&path) }),
            ));
        }
        let mut images = Vec::new();
        let listed =
            for_architecture(&node.release.images, &node.architecture).and_then(Json::as_array);
        for image in listed.into_iter().flatten().filter_map(Json::as_str).filter(|_| !node.is_lab)
        {
            let path = expand_path(image);
            if !path.is_file() {
                return Err(bad_input(format!(
                    "{} does not exist (`kubernetes_images`)",
                    path.display()
                )));
            }
            images.push(path);
        }
        check_image_archives(&images, "kubernetes_images")?;
        let kubectl = if choice.is_kept { None } else { self.kubectl(node).await };
        Ok(json!({
            "version": choice.target,
            "current": choice.current,
            "programs": programs,
            "kubectl": kubectl,
            "images": images,
        }))
    }

    /// Returns the kubectl for a server. A node runs without one, so a mirror may lack it.
    async fn kubectl(&mut self, node: &NodePlan) -> Option<PathBuf> {
        if node.role != Role::Server || node.is_lab || self.kubectl_error.is_some() {
            return None;
        }
        self.program(node, "kubectl").await.unwrap_or_else(|error| {
            self.kubectl_error = Some(error);
            None
        })
    }

    async fn program(&mut self, node: &NodePlan, name: &str) -> Result<Option<PathBuf>, Failure> {
        let (settings, architecture) = (&node.release, node.architecture.as_str());
        let version = &settings.version;
        let dir = for_architecture(&settings.bin_dir, architecture).ok_or_else(|| {
            bad_input(format!("`kubernetes_bin_dir` has no entry for {architecture}"))
        })?;
        if let Some(dir) = dir.as_str() {
            let path = expand_path(dir).join(name);
            let key = format!("{} {version} {architecture}", path.display());
            if self.programs.insert(key, Some(path.clone())).is_none() {
                check_program(&path, version, architecture).map_err(|reason| {
                    bad_input(format!("{} (`kubernetes_bin_dir`): {reason}", path.display()))
                        .hint("nothing was changed")
                })?;
            }
            return Ok(Some(path));
        }
        let architecture = release_architecture(architecture).ok_or_else(|| {
            bad_input(format!("{}: Kubernetes has no release for {architecture}", node.name))
        })?;
        let base = settings.artifact_url.as_str().unwrap_or(ARTIFACT_URL).trim_end_matches('/');
        let url = format!("{base}/{version}/bin/linux/{architecture}/{name}");
        if let Some(known) = self.programs.get(&url) {
            return Ok(known.clone());
        }
        let path = self.download(&format!("{version}-{architecture}"), name, &url).await.map_err(|error| {
            Failure::new(ExitCode::Error, format!("cannot get Kubernetes {version}: {}", chain(&error))).hint(format!(
                "check that `{VERSION}` is a release; without internet access, set `kubernetes_bin_dir`. Nothing was changed"
            ))
        })?;
        self.programs.insert(url, path.clone());
        Ok(path)
    }

    async fn download(
        &self,
        release: &str,
        name: &str,
        url: &str,
    ) -> Result<Option<PathBuf>, DownloadError> {
        let (downloader, sum_url) =
            (ReleaseDownloader::new("kubernetes")?, format!("{url}.sha256"));
        let path =
            downloader.fetch_release_file(release, name, url, &sum_url, self.is_check_mode).await?;
        if path.is_none() {
            // This shows that the release exists.
            downloader.checksum(&sum_url, name).await?;
        }
        Ok(path)
    }
}

fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.mode() & 0o100 != 0)
}

/// Checks a program's architecture, size and version, and its checksum if a `.sha256` file is next to it.
fn check_program(path: &Path, version: &str, architecture: &str) -> Result<(), String> {
    check_architecture(path, architecture)?;
    check_completeness(path)?;
    let checksum = std::fs::read_to_string(path.with_extension("sha256")).ok();
    check_once(path, (version, &checksum), || check_content(path, version, checksum.as_deref()))
}

fn check_content(path: &Path, version: &str, checksum: Option<&str>) -> Result<(), String> {
    if let Some(text) = checksum {
        let expected = text.split_whitespace().next().unwrap_or_default();
        let found = std::fs::File::open(path)
            .and_then(Sha256::of_all)
            .map_err(|error| error.to_string())?;
        let found = hex::encode(found);
        if !found.eq_ignore_ascii_case(expected) {
            return Err(format!("its SHA-256 is {found}, but its .sha256 file says {expected}"));
        }
    }
    match program_version(path) {
        Some(found) if found != version => {
            Err(format!("it is {found}, but `{VERSION}` is {version}"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_program_must_exist_and_match_its_checksum() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kubelet");
        let check = || check_program(&path, "v1.34.3", std::env::consts::ARCH);
        assert!(check().unwrap_err().contains("No such file"));
        symlink("/bin/true", &path).unwrap();
        assert_eq!(check(), Ok(()));
        std::fs::write(dir.path().join("kubelet.sha256"), "00  kubelet\n").unwrap();
        assert!(check().unwrap_err().ends_with("but its .sha256 file says 00"));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_truncated_program_is_refused() {
        let (file, program) =
            (tempfile::NamedTempFile::new().unwrap(), std::fs::read("/bin/sh").unwrap());
        for size in [100, program.len() / 2, program.len() - 1] {
            std::fs::write(&file, &program[..size]).unwrap();
            let reason = check_program(file.path(), "v1.34.3", std::env::consts::ARCH).unwrap_err();
            assert!(reason.starts_with(&format!("it is truncated to {size} of")), "{reason}");
        }
    }
}
