//! Finds the Helm program for a server: in `helm_binary`, or in the download cache.

use std::path::{Path, PathBuf};
use std::process::Command;

use k3sup_rs_core::error::{ExitCode, Failure};
use k3sup_rs_distribution::release::{DownloadError, ReleaseDownloader};
use k3sup_rs_inventory::NodeSettings;
use k3sup_rs_template::{Engine, Vars};

use super::programs::{given_program, go_architecture};

/// Returns the path of the program on the control node. Without `may_download`, there may be none.
pub(super) async fn program(
    engine: &Engine,
    vars: &Vars,
    architecture: &str,
    may_download: bool,
) -> Result<Option<PathBuf>, Failure> {
    let given = given_program(engine, vars, "helm_binary", architecture)
        .map_err(|reason| Failure::new(ExitCode::BadInput, reason).hint("nothing was changed"))?;
    if given.is_some() {
        return Ok(given);
    }
    let settings = NodeSettings::of(vars);
    let version = format!("v{}", settings.helm_version().trim_start_matches('v'));
    let site = settings.helm_artifact_url();
    download(&site, &version, go_architecture(architecture), may_download).await.map_err(|error| {
        Failure::new(ExitCode::Error, format!("cannot get Helm {version} for `charts`: {error}"))
            .hint("without internet access, set `helm_binary`. Nothing was changed")
    })
}

async fn download(
    site: &str,
    version: &str,
    architecture: &str,
    may_download: bool,
) -> Result<Option<PathBuf>, DownloadError> {
    let name = format!("helm-{version}-linux-{architecture}");
    let program = ReleaseDownloader::cache_dir("helm")?.join(version).join(&name);
    if may_download && !program.is_file() {
        let file = format!("{name}.tar.gz");
        let url = format!("{}/{file}", site.trim_end_matches('/'));
        let (downloader, sum_url) = (ReleaseDownloader::new("helm")?, format!("{url}.sha256"));
        if let Some(path) =
            downloader.fetch_release_file(version, &file, &url, &sum_url, false).await?
        {
            extract(&path, &format!("linux-{architecture}/helm"), &program)
                .map_err(|source| DownloadError::Io { path, source })?;
        }
    }
    Ok(program.is_file().then_some(program))
}

fn extract(archive: &Path, member: &str, destination: &Path) -> std::io::Result<()> {
    let output = Command::new("tar").arg("-xzOf").arg(archive).arg(member).output();
    let output =
        output.map_err(|error| std::io::Error::other(format!("cannot run tar: {error}")))?;
    if !output.status.success() {
        return Err(std::io::Error::other(String::from_utf8_lossy(&output.stderr).trim()));
    }
    k3sup_rs_core::fs::write_atomic(destination, &output.stdout)
}
