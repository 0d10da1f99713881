//! Runs every automatic test: the quick tier, the ignored tests, and the tests on real hosts.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, ensure};
use xshell::{Cmd, Shell, cmd};

use crate::process::{self, CmdExt, step};
use crate::{tools, workspace};

/// The length of the randomised tests in a soak run. The caller's environment takes precedence.
const SOAK_SETTINGS: [(&str, &str); 7] = [
    ("NEXTEST_PROFILE", "soak"),
    ("K3SUP_TEST_HISTORIES", "20"),
    ("K3SUP_TEST_TROUBLE_SECONDS", "600"),
    ("K3SUP_TEST_KILLS", "20"),
    ("K3SUP_TEST_DISTURBED", "16"),
    ("K3SUP_TEST_EXHAUSTIVE", "1"),
    ("K3SUP_TEST_POWER_CUTS", "100"),
];

/// Selects the tests on real hosts that run pods.
const KUBERNETES_TESTS: &str = "test(built_in_kubernetes::)";

/// Selects the tests that need the program of the last release.
const UPGRADE_TESTS: &str = "test(::released::)";

/// The ordinary user who runs the quick tier.
const USER: &str = "k3sup-test";

/// The names of the longest tests, one in each line.
const LONG_TESTS: &str = ".config/long-tests.txt";

/// Which of the ignored tests to run.
#[derive(Clone, Copy)]
pub(crate) enum Selection {
    All,
    WithoutLongTests,
}

/// Installs the tools and runs all tests. `soak` makes the randomised ones run much longer.
pub(crate) fn install_tools_and_run(sh: &Shell, soak: bool) -> Result<()> {
    ensure!(process::is_root(sh)?, "the full test suite needs root; `cargo test` does not");
    for (name, value) in SOAK_SETTINGS {
        if soak && sh.var_os(name).is_none() {
            sh.set_var(name, value);
        }
    }
    step("test tools", || tools::install(sh, &[]))?;
    process::all_succeeded([
        step("upgrade from the last release", || upgrade(sh)),
        run_without_pods(sh, Selection::All),
        step("tests on hosts with pods", || Ok(with_pods(sh, Selection::All)?.run()?)),
    ])
}

/// Returns the command for the tests on hosts with pods. They fail if a call to an application
/// does, so they must not compete with the many processes of the other tests.
pub(crate) fn with_pods(sh: &Shell, selection: Selection) -> Result<Cmd<'_>> {
    let image = tools::kubernetes::install_hosts(sh)?;
    Ok(ignored(sh, KUBERNETES_TESTS, selection)?.env("K3SUP_TEST_HOSTS", image))
}

/// Upgrades a cluster of the last release. No write may fail, so no other test runs meanwhile.
pub(crate) fn upgrade(sh: &Shell) -> Result<()> {
    tools::install(sh, &["last-release", "kubernetes", "restic"].map(String::from))?;
    Ok(ignored(sh, UPGRADE_TESTS, Selection::All)?.run()?)
}

/// Runs all other tests, and continues after a failure. The tools must be installed.
pub(crate) fn run_without_pods(sh: &Shell, selection: Selection) -> Result<()> {
    sh.set_var("K3SUP_TEST_ETCDCTL", tools::etcd::install(sh)?);
    let slow = ignored(sh, &format!("not ({KUBERNETES_TESTS} or {UPGRADE_TESTS})"), selection)?
        .arg("--lib")
        // Tests may create and remove users.
        .env("K3SUP_TEST_ROOT", "1")
        .env("K3SUP_TEST_HOSTS", tools::host_image::install_default(sh)?);
    process::all_succeeded([
        step("quick tests", || run_quick_tier(sh)),
        step("slow tests, and tests with tools or hosts", || Ok(slow.run()?)),
    ])
}

/// Runs `cargo test` with the rights that a contributor has. Cargo itself stays root, so that it
/// reuses what it has compiled.
fn run_quick_tier(sh: &Shell) -> Result<()> {
    if !cmd!(sh, "id {USER}").succeeds() {
        cmd!(sh, "useradd --create-home --user-group {USER}").run()?;
    }
    // The checkout and the build directory may be private, or below root's home.
    let scratch = workspace::empty_target_dir(sh, "tmp")?;
    let checkout = sh.current_dir();
    let ancestors = checkout.ancestors().chain(scratch.ancestors());
    cmd!(sh, "chmod o+x {ancestors...}").quiet().run()?;
    // Untracked files may be secrets, so they keep their modes.
    let tracked = cmd!(sh, "git -c safe.directory=* ls-files -z").read()?;
    let paths = tracked.split('\0').flat_map(|file| Path::new(file).ancestors());
    let mut paths: BTreeSet<&Path> = paths.collect();
    paths.retain(|path| checkout.join(path).exists() && *path != Path::new(""));
    cmd!(sh, "chmod o+rX -- {paths...}").quiet().run()?;
    cmd!(sh, "chgrp {USER} . {scratch}").run()?;
    cmd!(sh, "chmod g+rwx . {scratch}").run()?;
    let login = format!(
        "setpriv --reuid={USER} --regid={USER} --init-groups \
         env HOME=/home/{USER} USER={USER} LOGNAME={USER} PATH=/usr/local/bin:/usr/bin:/bin"
    );
    // Otherwise insta would ask Cargo, which this user cannot run.
    let insta = format!("INSTA_WORKSPACE_ROOT={}", checkout.display());
    let runner: Vec<&str> = login.split(' ').chain([insta.as_str()]).collect();
    let runner = format!("target.'cfg(unix)'.runner={runner:?}");
    Ok(cmd!(sh, "cargo test --locked --no-fail-fast --config {runner}").run()?)
}

fn ignored<'a>(sh: &'a Shell, filter: &str, selection: Selection) -> Result<Cmd<'a>> {
    let nextest = tools::cargo_nextest(sh)?;
    let skipped = match selection {
        Selection::All => String::new(),
        Selection::WithoutLongTests => sh.read_file(LONG_TESTS)?,
    };
    let skipped = skipped.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let filter = skipped.fold(filter.to_owned(), |all, name| format!("{all} - test(={name})"));
    Ok(cmd!(sh, "{nextest} nextest run --locked --test=* --run-ignored=only -E {filter}").quiet())
}
