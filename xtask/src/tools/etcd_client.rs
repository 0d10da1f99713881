//! Builds the unmodified test suite of the `etcd-client` crate, which then runs against our store.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use xshell::{Shell, cmd};

use super::apt;
use crate::process::CmdExt;
use crate::workspace::{self, text};

const VERSION: &str = "0.21.1";
const SHA256: &str = "c46b85f82f5189ce66d901425833ee2d94440a571e8071252db5776cc66dea63";
const TESTS: [&str; 2] = ["client", "namespace"];

/// Returns a directory with the test programs in `tests/` and their working directory in `source/`.
pub(super) fn install(sh: &Shell) -> Result<PathBuf> {
    let dir = workspace::target_dir(sh, "etcd-client")?;
    let manifest = sh.read_file(dir.join("source/Cargo.toml")).unwrap_or_default();
    if manifest.contains(&format!("name = \"etcd-client\"\nversion = \"{VERSION}\""))
        && TESTS.iter().all(|test| dir.join("tests").join(test).exists())
    {
        return Ok(dir);
    }
    apt::provide(sh, &[("protoc", "protobuf-compiler"), ("protoc", "libprotobuf-dev")])?;
    let dir = workspace::empty_target_dir(sh, "etcd-client")?;
    let source = sh.create_dir(dir.join("source"))?;
    let archive = download(sh, &dir.join("fetch"))?;
    cmd!(sh, "tar --extract --file {archive} --directory {source} --strip-components=1")
        .run_to_stderr()?;
    build_tests(sh, &source, &dir)?;
    Ok(dir)
}

/// Makes Cargo download the crate as a dependency of an empty package, and returns its archive.
fn download(sh: &Shell, package: &Path) -> Result<PathBuf> {
    let manifest = package.join("Cargo.toml");
    sh.write_file(package.join("src/lib.rs"), "")?;
    sh.write_file(
        &manifest,
        format!(
            "[package]\nname = \"fetch\"\nedition = \"2021\"\n\
             [dependencies]\netcd-client = \"={VERSION}\"\n[workspace]\n"
        ),
    )?;
    cmd!(sh, "cargo fetch --quiet --manifest-path {manifest}").run_to_stderr()?;
    sh.remove_path(package)?;

    let cargo_home = match sh.var_os("CARGO_HOME") {
        Some(dir) => PathBuf::from(dir),
        None => Path::new(&sh.var("HOME")?).join(".cargo"),
    };
    let registries = sh.read_dir(cargo_home.join("registry/cache"))?;
    let archive = registries
        .iter()
        .map(|registry| registry.join(format!("etcd-client-{VERSION}.crate")))
        .find(|file| file.exists())
        .context("etcd-client is not in Cargo's download cache")?;
    let checksum = format!("{SHA256}  {}\n", archive.display());
    cmd!(sh, "sha256sum --check --quiet").stdin(checksum).run()?;
    Ok(archive)
}

/// Compiles the test programs into `dir/tests`, and discards the other build products.
fn build_tests(sh: &Shell, source: &Path, dir: &Path) -> Result<()> {
    let target = dir.join("target");
    let tests = sh.create_dir(dir.join("tests"))?;
    let _in_source = sh.push_dir(source);
    let messages =
        cmd!(sh, "cargo test --locked --no-run --message-format json-render-diagnostics")
            .args(TESTS.map(|test| format!("--test={test}")))
            .env("CARGO_TARGET_DIR", &target)
            .envs([("CARGO_PROFILE_DEV_DEBUG", "0"), ("CARGO_PROFILE_TEST_DEBUG", "0")])
            .read()?;
    let messages: Vec<_> = messages.lines().filter_map(|line| jzon::parse(line).ok()).collect();
    for test in TESTS {
        let artifact = messages
            .iter()
            .find(|message| message["target"]["name"] == test && message["executable"].is_string())
            .with_context(|| format!("Cargo did not build the test `{test}`"))?;
        std::fs::rename(text(&artifact["executable"]), tests.join(test))?;
    }
    Ok(sh.remove_path(target)?)
}
