//! Small playbooks and inventories that each cover one common use of Ansible. The product must
//! produce the same files, counts and listings as Ansible. `tests/cases` holds the cases, the
//! results that Ansible produced, and the script that compares them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::{BINARY, prerequisites};

/// Names of cases that are known to fail, one per line. The list may only shrink.
const KNOWN_FAILURES: &str = include_str!("../cases/known-failures.txt");

/// Runs `program` and asserts that it succeeds.
fn run_checked(program: &str, arguments: &[&str]) {
    assert!(Command::new(program).args(arguments).status().unwrap().success(), "{program} fails");
}

#[test]
#[ignore = "needs ansible-core: run `cargo xtask test`"]
fn playbooks_and_inventories_match_ansible() {
    let cases = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cases");
    let copy = tempfile::tempdir().unwrap();
    let all = copy.path().to_str().unwrap();
    run_checked("cp", &["-r", &format!("{}/.", cases.display()), all]);
    // Some cases depend on file modes, which in a checkout depend on the umask.
    run_checked("chmod", &["-R", "u=rwX,go=rX", all]);
    let script: PathBuf = copy.path().join("run");
    let output = Command::new(&script)
        .env("PATH", prerequisites::path_with_ansible())
        .args(["--product", BINARY])
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    let last = stdout.lines().last().unwrap_or_default();
    assert!(last.contains(" passed, "), "the cases did not run\n{stdout}{errors}");
    // The output has one `name: difference` line per failure, and a last line with the counts.
    let failed: BTreeMap<&str, &str> = stdout
        .lines()
        .filter(|line| *line != last)
        .filter_map(|line| line.split_once(": "))
        .collect();
    let known: Vec<&str> =
        KNOWN_FAILURES.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let mut wrong: Vec<String> = known
        .iter()
        .filter(|name| !failed.contains_key(*name))
        .map(|name| {
            format!("{name} passes: take it off the list in tests/cases/known-failures.txt")
        })
        .collect();
    let new = failed.iter().filter(|(name, _)| !known.contains(name));
    wrong.extend(new.map(|(name, difference)| format!("{name}: {difference}")));
    assert!(wrong.is_empty(), "{}\n{last}", wrong.join("\n"));
}
