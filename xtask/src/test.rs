//! Runs every automatic test: the quick tier, the ignored tests, and the tests on real hosts.

use anyhow::{Result, ensure};
use xshell::{Shell, cmd};

use crate::process::{self, Job, step};
use crate::tools;

/// Settings of a full run. The caller's environment takes precedence.
const DEFAULTS: [(&str, &str); 3] = [
    // Tests may create and remove users.
    ("K3SUP_TEST_ROOT", "1"),
    // Compare 15,000 requests between our store and a real etcd.
    ("K3SUP_TEST_HISTORIES", "3"),
    // Inject faults for this long in the linearizability test.
    ("K3SUP_TEST_TROUBLE_SECONDS", "120"),
];

/// The module of the tests on real hosts that run pods.
const KUBERNETES_TESTS: &str = "built_in_kubernetes::";

/// Installs the tools and runs all tests.
pub(crate) fn install_tools_and_run(sh: &Shell) -> Result<()> {
    ensure!(process::is_root(sh)?, "the full test suite needs root; `cargo test` does not");
    step("test tools", || tools::install(sh, &[]))?;
    run(sh)
}

/// Runs all tests, and continues after a failure. The tools must be installed.
pub(crate) fn run(sh: &Shell) -> Result<()> {
    let mut env = vec![("K3SUP_TEST_ETCDCTL", tools::etcd::install(sh)?)];
    let unset = DEFAULTS.iter().filter(|(name, _)| sh.var_os(name).is_none());
    env.extend(unset.map(|(name, value)| (*name, (*value).to_owned())));
    let cargo_test = || cmd!(sh, "cargo test --locked --no-fail-fast").envs(env.clone());

    // The tests on real hosts mostly wait for machines, so they run concurrently with the others.
    let hosts = cargo_test()
        .env("K3SUP_TEST_HOSTS", tools::host_image::install_default(sh)?)
        .args(["--test", "hosts", "--", "--include-ignored", "--skip", "manual_"])
        .args(["--skip", KUBERNETES_TESTS, "--test-threads=1"]);
    // A Kubernetes cluster needs all processors of a small machine, so these tests run alone.
    let kubernetes = cargo_test()
        .env("K3SUP_TEST_HOSTS", tools::kubernetes::install_hosts(sh)?)
        .args(["--test", "hosts", "--", "--include-ignored", "--skip", "manual_"])
        .args([KUBERNETES_TESTS, "--test-threads=1"]);
    let hosts = Job::spawn(sh, "hosts", hosts)?;
    // `--tests` leaves out doc tests, where `ignore` marks code that is not meant to compile.
    let ignored = cargo_test().args(["--tests", "--", "--ignored", "--skip", "manual_"]);
    process::all_succeeded([
        step("quick tests", || Ok(cargo_test().run()?)),
        step("slow tests and tests with external tools", || Ok(ignored.run()?)),
        step("tests on real hosts", || hosts.wait()),
        step("tests of Kubernetes on real hosts", || Ok(kubernetes.run()?)),
    ])
}
