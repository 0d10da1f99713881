//! Queries, installs and removes packages with the host's package manager.
//!
//! Supports apt (Debian, Ubuntu), dnf or yum (RHEL and its derivatives, Fedora), apk (Alpine) and
//! zypper (SUSE). A lab host (a simulated host, for which `lab_root` is set) has no packages of its
//! own: any program in the underlying machine's `PATH` counts as installed.

use std::path::Path;
use std::time::{Duration, Instant};

use k3sup_rs_core::limits::PACKAGES_TIMEOUT_MS;
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{CommandSpec, HostError, PackageAction, PackageFacts, provided_package};

use crate::commands;
use crate::serve::Host;

/// The timeout for a package manager query, in milliseconds.
const QUERY_TIMEOUT_MS: u64 = 60_000;

/// The time to wait for another package manager process, in seconds. A new machine may spend
/// minutes updating itself.
const LOCK_SECONDS: u64 = 300;

/// The interval between checks for whether the other process has finished.
const LOCK_PAUSE: Duration = Duration::from_millis(500);

/// A supported package manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PackageManager {
    Apt,
    /// `dnf`, or `yum` where there is no `dnf`.
    Dnf(&'static str),
    Apk,
    Zypper,
}

impl PackageManager {
    fn detect() -> Option<Self> {
        let has = |name: &str| {
            let exists_in = |dir: &str| Path::new(dir).join(name).exists();
            ["/usr/bin", "/bin", "/sbin", "/usr/sbin"].into_iter().any(exists_in)
        };
        // A developer may install `dnf` on Debian, or apt elsewhere, so use the `dpkg` database to
        // decide.
        if has("apt-get") && Path::new("/var/lib/dpkg/status").exists() {
            return Some(Self::Apt);
        }
        let dnf = ["dnf", "yum"].into_iter().find(|name| has(name)).map(Self::Dnf);
        dnf.or_else(|| has("apk").then_some(Self::Apk))
            .or_else(|| has("zypper").then_some(Self::Zypper))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Apt => "apt",
            Self::Dnf(_) => "dnf",
            Self::Apk => "apk",
            Self::Zypper => "zypper",
        }
    }

    /// Returns the command that queries the state of `names`. A non-zero status only means that a
    /// package is missing.
    fn query_argv(self, names: &[String]) -> Vec<String> {
        let head: &[&str] = match self {
            Self::Apt => {
                &["dpkg-query", "--show", "--showformat=${db:Status-Status} ${Package}\\n", "--"]
            }
            Self::Dnf(_) | Self::Zypper => {
                &["rpm", "--query", "--queryformat", "installed %{NAME}\\n", "--"]
            }
            Self::Apk => &["apk", "info", "--installed", "--"],
        };
        build_argv(head, names)
    }

    /// Returns those of `names` that the query output lists as installed.
    fn parse_installed(self, names: &[String], query_output: &str) -> Vec<String> {
        let is_installed = |name: &String| {
            query_output.lines().any(|line| match self {
                Self::Apt | Self::Dnf(_) | Self::Zypper => {
                    line.strip_prefix("installed ") == Some(name.as_str())
                }
                Self::Apk => line == name,
            })
        };
        names.iter().filter(|name| is_installed(name)).cloned().collect()
    }

    /// Returns the command that looks for an installed package which provides `name`.
    fn provider_argv(self, name: &str) -> Vec<String> {
        let argv: &[&str] = match self {
            Self::Apt => {
                &["dpkg-query", "--show", "--showformat=${db:Status-Status} ${Provides}\\n"]
            }
            Self::Dnf(_) | Self::Zypper => &["rpm", "--query", "--whatprovides", "--", name],
            Self::Apk => &["apk", "info", "--installed", "--", name],
        };
        build_argv(argv, &[])
    }

    /// Returns whether that command has found one. Only dpkg lists the names for all packages.
    fn has_provider(self, name: &str, status: i32, output: &str) -> bool {
        let lists = output.lines().filter_map(|line| line.strip_prefix("installed "));
        let mut provided = lists.flat_map(|list| list.split(','));
        status == 0
            && (self != Self::Apt || provided.any(|it| it.split_whitespace().next() == Some(name)))
    }

    fn update_argv(self) -> Vec<String> {
        let argv: &[&str] = match self {
            Self::Apt => &["apt-get", "--quiet", "update"],
            Self::Dnf(program) => &[program, "--assumeyes", "makecache"],
            Self::Apk => &["apk", "--wait", "300", "update"],
            Self::Zypper => &["zypper", "--non-interactive", "refresh"],
        };
        build_argv(argv, &[])
    }

    fn change_argv(self, names: &[String], action: PackageAction) -> Vec<String> {
        let head: &[&str] = match (self, action) {
            // Keep locally modified configuration files, without prompting.
            (Self::Apt, PackageAction::Install) => &[
                "apt-get",
                "--quiet",
                "--yes",
                "--no-install-recommends",
                "-o",
                "Dpkg::Options::=--force-confdef",
                "-o",
                "Dpkg::Options::=--force-confold",
                "-o",
                "DPkg::Lock::Timeout=300",
                "install",
                "--",
            ],
            (Self::Apt, PackageAction::Remove) => {
                &["apt-get", "--quiet", "--yes", "-o", "DPkg::Lock::Timeout=300", "purge", "--"]
            }
            // Use only options that yum, dnf 4 and dnf 5 all accept. dnf 5 supports neither `--`
            // nor `--noautoremove`. Names are validated beforehand, so none can be mistaken for an
            // option.
            (Self::Dnf(program), PackageAction::Install) => {
                &[program, "--assumeyes", "--setopt=install_weak_deps=False", "install"]
            }
            // Keep the package's dependencies.
            (Self::Dnf(program), PackageAction::Remove) => {
                &[program, "--assumeyes", "--setopt=clean_requirements_on_remove=False", "remove"]
            }
            (Self::Apk, PackageAction::Install) => &["apk", "--wait", "300", "add", "--"],
            (Self::Apk, PackageAction::Remove) => &["apk", "--wait", "300", "del", "--"],
            (Self::Zypper, PackageAction::Install) => {
                &["zypper", "--non-interactive", "install", "--no-recommends"]
            }
            (Self::Zypper, PackageAction::Remove) => &["zypper", "--non-interactive", "remove"],
        };
        build_argv(head, names)
    }
}

/// A failure of a package manager that needs a response of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KnownFailure {
    /// Another process holds one of apt's locks (`GetLock` in apt's `fileutl.cc`).
    Locked,
    /// None of apk's repositories has the package.
    UnknownPackage,
    /// The system is read-only, so zypper refuses to change it.
    TransactionalSystem,
}

impl KnownFailure {
    /// Classifies the standard error of a package manager, whose exit codes do not tell these apart.
    fn of(stderr: &str) -> Option<Self> {
        let signs = [
            ("Could not get lock", Self::Locked),
            ("Unable to lock directory", Self::Locked),
            ("(no such package)", Self::UnknownPackage),
            ("use transactional-update", Self::TransactionalSystem),
        ];
        signs.into_iter().find(|(sign, _)| stderr.contains(*sign)).map(|(_, failure)| failure)
    }
}

fn build_argv(head: &[&str], names: &[String]) -> Vec<String> {
    head.iter().map(ToString::to_string).chain(names.iter().cloned()).collect()
}

/// Returns which of `names` are installed.
pub(crate) async fn read(host: &Host, names: &[String]) -> HostResult<PackageFacts> {
    names.iter().try_for_each(|name| check_name(name))?;
    if host.lab_root.is_some() {
        let installed = names.iter().filter(|name| commands::is_on_path(name)).cloned().collect();
        return Ok(PackageFacts { manager: Some("lab".to_owned()), installed });
    }
    let Some(manager) = PackageManager::detect() else { return Ok(PackageFacts::default()) };
    // Without a name, the query would list all packages.
    if names.is_empty() {
        return Ok(PackageFacts {
            manager: Some(manager.name().to_owned()),
            installed: Vec::new(),
        });
    }
    let output = commands::run(&spec(manager.query_argv(names), QUERY_TIMEOUT_MS)).await?;
    let mut installed = manager.parse_installed(names, &String::from_utf8_lossy(&output.stdout));
    for name in names {
        if !installed.contains(name) {
            let output =
                commands::run(&spec(manager.provider_argv(name), QUERY_TIMEOUT_MS)).await?;
            if manager.has_provider(name, output.status, &String::from_utf8_lossy(&output.stdout)) {
                installed.push(provided_package(name));
            }
        }
    }
    Ok(PackageFacts { manager: Some(manager.name().to_owned()), installed })
}

/// Installs or removes packages.
pub(crate) async fn change(
    host: &Host,
    names: &[String],
    action: PackageAction,
    update_cache: bool,
) -> HostResult<()> {
    names.iter().try_for_each(|name| check_name(name))?;
    let name_list = names.join(", ");
    if host.lab_root.is_some() {
        let message = format!("a lab host cannot install or remove packages: {name_list}");
        return Err(HostError::other(message).hint(
            "install the package on this machine with its own package manager, then run again",
        ));
    }
    let Some(manager) = PackageManager::detect() else {
        return Err(HostError::other(format!(
            "no supported package manager was found for {name_list}"
        ))
        .hint("install or remove the packages manually, then run the command again"));
    };
    run_change(manager, names, action, update_cache).await
}

async fn run_change(
    manager: PackageManager,
    names: &[String],
    action: PackageAction,
    update_cache: bool,
) -> HostResult<()> {
    let name_list = names.join(", ");
    let description = match action {
        PackageAction::Install => format!("install {name_list}"),
        PackageAction::Remove => format!("remove {name_list}"),
    };
    let lock_timeout = Duration::from_secs(LOCK_SECONDS);
    let update = spec(manager.update_argv(), PACKAGES_TIMEOUT_MS);
    if update_cache {
        run_when_unlocked(&update, &description, lock_timeout).await?;
    }
    let change = spec(manager.change_argv(names, action), PACKAGES_TIMEOUT_MS);
    let Err(error) = run_when_unlocked(&change, &description, lock_timeout).await else {
        return Ok(());
    };
    if update_cache || action == PackageAction::Remove {
        return Err(error);
    }
    // A new host has no package lists yet, and stale lists name packages that the mirror no longer
    // has.
    run_when_unlocked(&update, &description, lock_timeout).await?;
    run_when_unlocked(&change, &description, lock_timeout).await
}

/// Runs `spec`, retrying for up to `lock_timeout` while another package manager process holds a
/// lock. apt waits for the dpkg lock by itself, but not for the locks on its lists and cache.
async fn run_when_unlocked(
    spec: &CommandSpec,
    description: &str,
    lock_timeout: Duration,
) -> HostResult<()> {
    let deadline = Instant::now() + lock_timeout;
    loop {
        let output = commands::run(spec).await?;
        let failure = KnownFailure::of(&String::from_utf8_lossy(&output.stderr));
        let Err(error) = commands::check(spec, description, output) else { return Ok(()) };
        let hint = match failure {
            Some(KnownFailure::Locked) if Instant::now() + LOCK_PAUSE < deadline => {
                tokio::time::sleep(LOCK_PAUSE).await;
                continue;
            }
            Some(KnownFailure::UnknownPackage) => {
                "check the name, and enable the repository `community` in /etc/apk/repositories"
            }
            Some(KnownFailure::TransactionalSystem) => {
                "make this change with `transactional-update pkg`, reboot the host, and run the command again"
            }
            Some(KnownFailure::Locked) | None => return Err(error),
        };
        return Err(error.hint(hint));
    }
}

fn spec(argv: Vec<String>, timeout_ms: u64) -> CommandSpec {
    // needrestart must only list services: it would restart the nodes of all hosts at once.
    let env = [
        ("DEBIAN_FRONTEND", "noninteractive"),
        ("LC_ALL", "C.UTF-8"),
        ("NEEDRESTART_MODE", "l"),
        ("ZYPP_LOCK_TIMEOUT", "300"),
    ];
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    CommandSpec { argv, env, timeout_ms, ..CommandSpec::default() }
}

/// Validates a package name against Debian's grammar (Policy 5.6.7), extended with the upper-case
/// letters and `_` that other distributions allow. A valid name cannot be an option, a path or a
/// URL.
fn check_name(name: &str) -> HostResult<()> {
    let is_valid = name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.len() <= 128
        && name
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || "+-._".contains(character));
    if is_valid {
        return Ok(());
    }
    Err(HostError::other(format!("{name:?} is not a valid package name")))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::services;

    fn names(list: &[&str]) -> Vec<String> {
        list.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn what_is_installed_is_read_from_each_managers_answer() {
        let wanted = names(&["haproxy", "keepalived"]);
        let table = [
            (PackageManager::Apt, "installed haproxy\nconfig-files keepalived\n"),
            (
                PackageManager::Dnf("dnf"),
                "installed haproxy\npackage keepalived is not installed\n",
            ),
            (PackageManager::Apk, "haproxy\n"),
            (PackageManager::Zypper, "installed haproxy\npackage keepalived is not installed\n"),
        ];
        for (manager, query_output) in table {
            assert_eq!(manager.parse_installed(&wanted, query_output), ["haproxy"], "{manager:?}");
        }
    }

    #[tokio::test]
    async fn the_usual_failures_of_alpine_and_micro_os_get_advice() {
        for (stderr, expected) in [
            ("keepalived (no such package):", Some("community")),
            ("please use transactional-update to update or modify the system", Some("reboot")),
            ("No provider of 'transactional-update' found.", None),
        ] {
            let argv = names(&["sh", "-c", "echo \"$0\" >&2; exit 1", stderr]);
            let command = spec(argv, QUERY_TIMEOUT_MS);
            let result = run_when_unlocked(&command, "install x", Duration::ZERO).await;
            let hint = result.unwrap_err().hint;
            assert_eq!(hint.is_some(), expected.is_some(), "{stderr}");
            assert!(hint.unwrap_or_default().contains(expected.unwrap_or_default()), "{stderr}");
        }
    }

    #[test]
    fn only_an_installed_package_provides_a_virtual_one() {
        let listing = "installed \ninstalled editor, awk (= 1)\nconfig-files nfs-client\n";
        let is_provided = |name: &str| PackageManager::Apt.has_provider(name, 0, listing);
        assert!(is_provided("awk") && !is_provided("nfs-client") && !is_provided("edit"));
        assert!(PackageManager::Apk.has_provider("awk", 0, "gawk\n"));
        assert!(!PackageManager::Zypper.has_provider("awk", 1, "no package provides awk\n"));
    }

    #[test]
    fn apk_waits_for_its_lock() {
        for action in [PackageAction::Install, PackageAction::Remove] {
            assert_eq!(PackageManager::Apk.change_argv(&names(&["nginx"]), action)[1], "--wait");
        }
    }

    #[test]
    fn dnf_gets_only_what_all_its_versions_take() {
        for manager in [PackageManager::Dnf("dnf"), PackageManager::Dnf("yum")] {
            for action in [PackageAction::Install, PackageAction::Remove] {
                let argv = manager.change_argv(&names(&["haproxy"]), action);
                assert!(
                    !argv.iter().any(|word| word == "--" || word == "--noautoremove"),
                    "{argv:?}"
                );
                assert_eq!(argv.last().map(String::as_str), Some("haproxy"));
            }
        }
        let remove =
            PackageManager::Dnf("dnf").change_argv(&names(&["haproxy"]), PackageAction::Remove);
        assert!(remove.contains(&"--setopt=clean_requirements_on_remove=False".to_owned()));
    }

    /// Returns a fake package manager command that fails with a lock error on its first run.
    fn busy_once(directory: &Path) -> CommandSpec {
        let script = "[ -e \"$0/free\" ] && exit 0; touch \"$0/free\"; \
                      echo 'E: Could not get lock /var/lib/apt/lists/lock. It is held by process 7 (apt-get)' >&2; \
                      exit 100";
        let argv = names(&["sh", "-c", script, directory.to_str().unwrap()]);
        spec(argv, QUERY_TIMEOUT_MS)
    }

    #[tokio::test]
    async fn apts_locks_are_waited_for() {
        let directory = tempfile::tempdir().unwrap();
        let update = busy_once(directory.path());
        run_when_unlocked(&update, "install x", Duration::from_secs(60)).await.unwrap();
        let directory = tempfile::tempdir().unwrap();
        let update = busy_once(directory.path());
        let error = run_when_unlocked(&update, "install x", Duration::ZERO).await.unwrap_err();
        assert!(error.message.contains("held by process 7"), "{}", error.message);
    }

    #[test]
    fn a_name_is_never_an_option_or_a_path() {
        for name in ["-o", "", "./x.deb", "http://x/y.rpm", "a b", "a;b"] {
            assert!(check_name(name).is_err(), "{name}");
        }
        assert!(check_name("libnginx-mod-stream").is_ok() && check_name("g++").is_ok());
    }

    #[tokio::test]
    async fn lab_host_reports_programs_on_the_path() {
        let root = Some(PathBuf::from("/lab/lb1"));
        let host =
            Host { lab_root: root, manager: services::ServiceManager::None, ..Host::detect(None) };
        let facts = read(&host, &names(&["sh", "no-such-program-here"])).await.unwrap();
        assert_eq!(facts.installed, ["sh"]);
        let wanted = names(&["no-such-program-here"]);
        let error = change(&host, &wanted, PackageAction::Install, false).await.unwrap_err();
        assert!(error.hint.unwrap().contains("this machine"));
    }
}
