//! Selects the executor binary for a host: this program if it can run there, otherwise a binary
//! from a search directory.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k3sup_rs_protocol::has_protocol_fingerprint;
use parking_lot::Mutex;

use super::RemoteError;
use super::elf::HostLibc;
use super::executor::{Executor, LoadedBinary, can_run};

/// The architectures for which a release has packages.
const RELEASED_MACHINES: [&str; 2] = ["x86_64", "aarch64"];

/// Finds binaries for hosts on which this program cannot run. They are named `k3sup-rs-<machine>`,
/// where the machine is the output of `uname -m`.
#[derive(Debug, Default)]
pub struct Binaries {
    directories: Vec<PathBuf>,
    // Keyed by path, so that each binary is read once for all hosts.
    loaded_executors: Mutex<HashMap<PathBuf, Arc<Executor>>>,
    /// The directory that caches compressed binaries for later runs, if any.
    cache_dir: Option<PathBuf>,
}

/// The properties of a host that determine which binaries can run on it.
#[derive(Clone, Copy, Debug)]
pub(super) struct HostPlatform<'a> {
    /// `uname -m`.
    pub(super) machine: &'a str,
    pub(super) libc: HostLibc,
}

impl Binaries {
    /// Searches `directories` in order and uses the first suitable binary.
    pub fn new(directories: Vec<PathBuf>) -> Arc<Self> {
        Arc::new(Self { directories, ..Self::default() })
    }

    /// Searches `bin_dir` (`--bin-dir`), if given, this program's package, and then
    /// `~/.cache/k3sup-rs/bin`.
    pub fn with_default_dirs(bin_dir: Option<&Path>) -> Arc<Self> {
        let own = std::env::current_exe().ok().and_then(|program| packaged_dir(&program));
        // On a control node that is also a node, its copy in /usr/local/bin comes first in PATH.
        let system =
            packaged_dir(Path::new("/usr/bin/k3sup-rs")).filter(|dir| own.as_ref() != Some(dir));
        let packaged = own.into_iter().chain(system);
        let directories =
            bin_dir.map(Path::to_owned).into_iter().chain(packaged).chain(user_dir()).collect();
        Arc::new(Self {
            directories,
            cache_dir: super::compressed_cache::directory(),
            ..Self::default()
        })
    }

    /// Returns a binary that runs on the host `name`, preferring `current_executable`.
    ///
    /// # Errors
    /// Returns an error if no available binary runs there. The error explains why, and how to get
    /// one.
    pub(super) async fn choose(
        &self,
        name: &str,
        current_executable: &Arc<Executor>,
        platform: HostPlatform<'_>,
    ) -> Result<Arc<Executor>, RemoteError> {
        let Err(reason) = check_compatible(current_executable.load().await?, platform) else {
            return Ok(Arc::clone(current_executable));
        };
        let mut reasons = vec![format!("{name} {}: this program {reason}", platform.describe())];
        for directory in &self.directories {
            let path = directory.join(format!("k3sup-rs-{}", platform.machine));
            if !path.is_file() {
                reasons.push(format!("{} does not exist", path.display()));
                continue;
            }
            let executor = self.executor_at(&path);
            let loaded = executor.load().await?;
            match check_compatible(loaded, platform) {
                Ok(()) if !loaded.is_this_version() => {
                    reasons.push(format!("{} is a different version of k3sup-rs", path.display()));
                }
                // Builds between two releases have the same version.
                Ok(()) if !has_protocol_fingerprint(&loaded.bytes) => reasons.push(format!(
                    "{} and this program were built from different sources",
                    path.display()
                )),
                Ok(()) => return Ok(executor),
                Err(reason) => reasons.push(format!("{} {reason}", path.display())),
            }
        }
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
        let sources = sources.filter(|dir| is_own_source_tree(dir));
        let directory = self.directories.last().map_or(Path::new("."), PathBuf::as_path);
        Err(RemoteError::Executor {
            message: format!("{}; nothing was pushed", reasons.join("; ")),
            hint: Some(advice(platform.machine, sources, directory)),
        })
    }

    fn executor_at(&self, path: &Path) -> Arc<Executor> {
        let mut loaded_executors = self.loaded_executors.lock();
        Arc::clone(
            loaded_executors
                .entry(path.to_owned())
                .or_insert_with(|| Executor::with_cache(path, self.cache_dir.clone())),
        )
    }
}

impl HostPlatform<'_> {
    fn describe(&self) -> String {
        match self.libc {
            HostLibc::Unknown => format!("is {}", self.machine),
            library => format!("is {} with {library}", self.machine),
        }
    }
}

/// Returns where the package of `PREFIX/bin/k3sup-rs` has the binaries of other architectures.
fn packaged_dir(program: &Path) -> Option<PathBuf> {
    // Outside an installation, the directory above may be one like /tmp, which anyone can write.
    let bin = program.parent().filter(|dir| dir.ends_with("bin"))?;
    let share = bin.with_file_name("share");
    (owner(&share)? == owner(program)? || owner(&share)? == 0).then(|| share.join("k3sup-rs"))
}

fn user_dir() -> Option<PathBuf> {
    use etcetera::BaseStrategy as _;
    Some(etcetera::choose_base_strategy().ok()?.cache_dir().join("k3sup-rs/bin"))
}

/// Returns whether the sources of this build are still in `dir`, and belong to the user.
fn is_own_source_tree(dir: &Path) -> bool {
    owner(&dir.join("xtask")) == Some(rustix::process::getuid().as_raw())
}

fn owner(path: &Path) -> Option<u32> {
    Some(path.symlink_metadata().ok()?.uid())
}

/// Returns a hint with one command that puts a static binary for `machine` into `directory`.
fn advice(machine: &str, sources: Option<&Path>, directory: &Path) -> String {
    let quoted = |path: &Path| shell_words::quote(&path.to_string_lossy()).into_owned();
    let build = format!("cargo xtask dist {machine} --quick --bin-dir {}", quoted(directory));
    let version = k3sup_rs_core::version::current_version();
    match sources {
        Some(dir) => format!("build a static binary: `(cd {} && {build})`", quoted(dir)),
        None if RELEASED_MACHINES.contains(&machine) => {
            let package = format!("k3sup-rs-{version}-{machine}-linux");
            let path = quoted(&directory.join(format!("k3sup-rs-{machine}")));
            format!(
                "download the release's {package}.tar.gz, then: `mkdir -p {} && tar -xzOf \
                 {package}.tar.gz {package}/bin/k3sup-rs > {path}`",
                quoted(directory)
            )
        }
        None => format!("get the sources of k3sup-rs {version}, and run there: `{build}`"),
    }
}

/// Checks whether a binary runs on this kind of host, and returns the reason if it does not.
fn check_compatible(binary: &LoadedBinary, platform: HostPlatform<'_>) -> Result<(), String> {
    let (Some(machine), Some(required_libc)) = (binary.machine, binary.required_libc) else {
        return Err("is not a Linux binary".to_owned());
    };
    if !can_run(platform.machine, machine) {
        return Err(format!("is built for {machine}"));
    }
    if platform.libc.meets(required_libc) { Ok(()) } else { Err(format!("needs {required_libc}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn platform(machine: &'static str, library: &str) -> HostPlatform<'static> {
        HostPlatform { machine, libc: HostLibc::parse(library) }
    }

    /// Writes a copy of this binary with the aarch64 machine number in its header (`e_machine` in
    /// `elf.h`).
    fn for_aarch64(path: &Path) {
        let mut bytes = std::fs::read("/proc/self/exe").unwrap();
        bytes[18] = 183;
        bytes.extend(k3sup_rs_protocol::PROTOCOL_FINGERPRINT);
        std::fs::write(path, bytes).unwrap();
    }

    #[tokio::test]
    async fn a_host_like_this_one_gets_this_program() {
        let current_executable = Executor::current_program();
        let binaries = Binaries::default();
        let chosen =
            binaries.choose("one", &current_executable, platform(std::env::consts::ARCH, "-"));
        assert!(Arc::ptr_eq(&chosen.await.unwrap(), &current_executable));
    }

    #[tokio::test]
    async fn another_machine_gets_its_own_from_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        let binaries = Binaries::new(vec![dir.path().to_owned()]);
        let (current_executable, arm) = (Executor::current_program(), platform("aarch64", "-"));
        let error = binaries.choose("one", &current_executable, arm).await.unwrap_err().to_string();
        assert!(error.contains("one is aarch64: this program is built for"), "{error}");
        assert!(error.contains("k3sup-rs-aarch64 does not exist; nothing was pushed"), "{error}");
        let path = dir.path().join("k3sup-rs-aarch64");
        for_aarch64(&path);
        assert_eq!(binaries.choose("one", &current_executable, arm).await.unwrap().path(), path);
        // The file is read only once, so later changes to it have no effect.
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "").unwrap();
        assert_eq!(binaries.choose("two", &current_executable, arm).await.unwrap().path(), path);
    }

    #[tokio::test]
    async fn incompatible_binaries_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(format!("k3sup-rs-{}", std::env::consts::ARCH));
        std::fs::write(&path, "#!/bin/sh\n").unwrap();
        let binaries = Binaries::new(vec![dir.path().to_owned()]);
        let old = platform(std::env::consts::ARCH, "glibc-2.1");
        let error = binaries.choose("old", &Executor::current_program(), old).await.unwrap_err();
        let text = error.to_string();
        assert!(text.contains("with glibc 2.1: this program needs glibc 2."), "{text}");
        assert!(text.contains("is not a Linux binary; nothing was pushed"), "{text}");
        let RemoteError::Executor { hint, .. } = error else { panic!("{text}") };
        assert!(hint.unwrap().contains(dir.path().to_str().unwrap()));
    }

    #[tokio::test]
    async fn a_build_of_this_version_with_another_protocol_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let mut stale = std::fs::read("/bin/sh").unwrap();
        stale[18] = 183;
        stale.extend(concat!("k3sup-rs build ", env!("CARGO_PKG_VERSION"), ";").bytes());
        std::fs::write(dir.path().join("k3sup-rs-aarch64"), stale).unwrap();
        let (binaries, own) = (Binaries::new(vec![dir.path().into()]), Executor::current_program());
        let error = binaries.choose("one", &own, platform("aarch64", "-")).await.unwrap_err();
        assert!(error.to_string().contains("built from different sources"), "{error}");
    }

    #[test]
    fn a_package_is_searched_below_its_prefix() {
        let prefix = tempfile::tempdir().unwrap();
        let at = |path: &str| prefix.path().join(path);
        for path in ["bin/k3sup-rs", "other/k3sup-rs", "share"] {
            std::fs::create_dir_all(at(path)).unwrap();
        }
        assert_eq!(packaged_dir(&at("bin/k3sup-rs")), Some(at("share/k3sup-rs")));
        assert_eq!(packaged_dir(&at("other/k3sup-rs")), None);
    }

    #[test]
    fn the_advice_works_outside_the_source_tree() {
        let hint = advice("aarch64", Some(Path::new("/my sources")), Path::new("/cache"));
        assert!(hint.ends_with(
            "`(cd '/my sources' && cargo xtask dist aarch64 --quick --bin-dir /cache)`"
        ));

        let dir = tempfile::tempdir().unwrap();
        let cache = dir.path().join("my cache");
        let script = format!(
            "p=k3sup-rs-{}-aarch64-linux; mkdir -p $p/bin; echo arm > $p/bin/k3sup-rs; \
             tar -czf $p.tar.gz $p; {}",
            k3sup_rs_core::version::current_version(),
            advice("aarch64", None, &cache).split('`').nth(1).unwrap()
        );
        std::process::Command::new("sh").args(["-c", &script]).current_dir(&dir).status().unwrap();
        assert_eq!(std::fs::read_to_string(cache.join("k3sup-rs-aarch64")).unwrap(), "arm\n");
    }
}
