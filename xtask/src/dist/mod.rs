//! Builds the release in `target/dist`: static binaries, their packages, the install script, and
//! `SHA256SUMS`.

pub(crate) mod binary_check;
mod contents;
mod deb;
mod file_server;
mod install_script;
pub(crate) mod release;
pub(crate) mod smoke_test;
mod tarball;
mod wheel;

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use xshell::{Shell, cmd};

use self::contents::Contents;
use crate::cross;
use crate::workspace::{self, PRODUCT};

/// The architectures of a release, as `uname -m` names them.
const DEFAULT_ARCHITECTURES: [&str; 2] = ["x86_64", "aarch64"];

/// The Cargo profile of `--quick`.
const QUICK_PROFILE: &str = "release";

/// The small program that runs playbooks on hosts outside a cluster.
const EXECUTOR: &str = "k3sup-rs-executor";

/// The names under which the program acts as one of etcd's.
const ETCD_NAMES: [&str; 3] = ["etcd", "etcdctl", "etcdutl"];

/// The static binaries of one architecture, named as `--bin-dir` expects them.
pub(crate) struct Binaries {
    arch: String,
    program: PathBuf,
    executor: PathBuf,
}

impl Binaries {
    /// Returns the paths in `target/dist` for `architectures`, or for the default ones.
    pub(crate) fn select(sh: &Shell, architectures: &[String]) -> Result<Vec<Self>> {
        let dir = output_dir(sh)?;
        let default = DEFAULT_ARCHITECTURES.map(String::from);
        let architectures = if architectures.is_empty() { &default } else { architectures };
        let paths = |arch: &String| Self {
            arch: arch.clone(),
            program: dir.join(format!("{PRODUCT}-{arch}")),
            executor: dir.join(format!("{EXECUTOR}-{arch}")),
        };
        Ok(architectures.iter().map(paths).collect())
    }

    fn target(&self) -> String {
        target(&self.arch)
    }

    fn build(&self, sh: &Shell, quick: bool) -> Result<()> {
        let profile = if quick { QUICK_PROFILE } else { "dist" };
        let args = ["zigbuild", "--locked", "--profile", profile, "--package", PRODUCT, "--bins"];
        cross::run(sh, &self.target(), &args)?;
        let built = cross::target_dir(sh)?.join(self.target()).join(profile);
        sh.copy_file(built.join(PRODUCT), &self.program)?;
        Ok(sh.copy_file(built.join(EXECUTOR), &self.executor)?)
    }

    /// Copies both binaries into `dir`, without the architecture in their names.
    fn install(&self, sh: &Shell, dir: &Path) -> Result<()> {
        for (source, name) in [(&self.program, PRODUCT), (&self.executor, EXECUTOR)] {
            cmd!(sh, "install -D --mode 0755 {source} {dir}/{name}").quiet().run()?;
        }
        Ok(())
    }
}

fn target(arch: &str) -> String {
    match arch {
        "armv6l" => "arm-unknown-linux-musleabihf".to_owned(),
        "armv7l" | "armv8l" => "armv7-unknown-linux-musleabihf".to_owned(),
        "ppc64le" => "powerpc64le-unknown-linux-musl".to_owned(),
        "riscv64" => "riscv64gc-unknown-linux-musl".to_owned(),
        _ => format!("{arch}-unknown-linux-musl"),
    }
}

/// Returns where `dist --quick` builds the program for this machine, next to its executor.
pub(crate) fn quick_program(sh: &Shell) -> Result<PathBuf> {
    Ok(cross::target_dir(sh)?
        .join(target(std::env::consts::ARCH))
        .join(QUICK_PROFILE)
        .join(PRODUCT))
}

fn output_dir(sh: &Shell) -> Result<PathBuf> {
    workspace::target_dir(sh, "dist")
}

/// Builds, checks and packages the binaries. `quick` skips link-time optimisation and most compression.
pub(crate) fn run(sh: &Shell, architectures: &[String], quick: bool) -> Result<()> {
    workspace::empty_target_dir(sh, "dist")?;
    let all = Binaries::select(sh, architectures)?;
    for binaries in &all {
        binaries.build(sh, quick)?;
    }
    binary_check::run(sh, &all, quick)?;
    package(sh, &all, quick)
}

/// Builds the programs for hosts of `architectures`, and copies them into `dir`.
pub(crate) fn build_into(
    sh: &Shell,
    architectures: &[String],
    quick: bool,
    dir: &Path,
) -> Result<()> {
    // The shell's working directory is the workspace, not the user's.
    let dir = &std::path::absolute(dir)?;
    for binaries in Binaries::select(sh, architectures)? {
        binaries.build(sh, quick)?;
        install_for_hosts(sh, &binaries.program, dir)?;
    }
    Ok(())
}

/// Copies `program` into `dir` as data: the control node only uploads it.
fn install_for_hosts(sh: &Shell, program: &Path, dir: &Path) -> Result<()> {
    sh.create_dir(dir)?;
    // macOS has only the short options.
    Ok(cmd!(sh, "install -m 0644 {program} {dir}").quiet().run()?)
}

/// Writes a tarball, a Debian package and a wheel for each architecture, the install script, and
/// their checksums.
pub(crate) fn package(sh: &Shell, all: &[Binaries], quick: bool) -> Result<()> {
    for file in all.iter().flat_map(|binaries| [&binaries.program, &binaries.executor]) {
        ensure!(file.exists(), "{} does not exist; run `cargo xtask dist`", file.display());
    }
    // All three formats take their timestamps from this variable, so packages are reproducible.
    if sh.var_os("SOURCE_DATE_EPOCH").is_none() {
        sh.set_var("SOURCE_DATE_EPOCH", cmd!(sh, "git log -1 --format=%ct").read()?);
    }
    let out = output_dir(sh)?;
    let contents = Contents::generate(sh, all)?;
    for binaries in all {
        tarball::write(sh, &contents, binaries, &out, quick)?;
        deb::write(sh, &contents, binaries, &out, quick)?;
        wheel::write(sh, &contents, binaries, &out)?;
    }
    workspace::empty_target_dir(sh, contents::STAGING)?;
    install_script::write(sh, &out)?;
    write_checksums(sh, &out)
}

/// Writes `SHA256SUMS` for all other files in `out`.
fn write_checksums(sh: &Shell, out: &Path) -> Result<()> {
    let _in_out = sh.push_dir(out);
    sh.remove_path("SHA256SUMS")?;
    let files = sh.read_dir(out)?;
    let names = files.iter().filter_map(|file| file.file_name());
    let checksums = cmd!(sh, "sha256sum {names...}").read()?;
    println!("{checksums}");
    Ok(sh.write_file("SHA256SUMS", checksums + "\n")?)
}
