//! Checks that the unit tests in `tests/audit/arguments` pass each argument to its module.
//!
//! Tests build arguments in loops and helper functions, so they are run rather than read. The
//! integration tests check the lines that name a case.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Map, Value as Json};

fn record_line(test: &str, module: &str, argument: &str) -> String {
    format!("::{test} passes `{argument}` to `{module}`")
}

/// Records in the current test's output that it passes `args` to `module`.
pub(crate) fn record(module: &str, args: &Map<String, Json>) {
    let thread = std::thread::current();
    for argument in args.keys() {
        println!("{}", record_line(thread.name().unwrap_or_default(), module, argument));
    }
}

fn output_of(test: &str) -> String {
    // The harness names a thread after its test only if it may start more than one.
    let args = [test, "--nocapture", "--test-threads=2"];
    let output = Command::new(std::env::current_exe().unwrap()).args(args).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn listed_tests_pass_each_argument_to_its_module() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests");
    let mut outputs = BTreeMap::new();
    let mut problems = Vec::new();
    for file in fs::read_dir(tests.join("audit/arguments")).unwrap() {
        for line in fs::read_to_string(file.unwrap().path()).unwrap().lines() {
            let words: Vec<&str> = line.split('#').next().unwrap().split_whitespace().collect();
            let [modules, name, _, test] = words[..] else { continue };
            if tests.join("cases").join(test).is_dir() {
                continue;
            }
            let output = outputs.entry(test.to_owned()).or_insert_with(|| output_of(test));
            for module in modules.split(',') {
                if !output.contains(&record_line(test, module, name)) {
                    problems.push(format!("`{test}` does not pass `{name}` to `{module}`"));
                }
            }
        }
    }
    assert!(!outputs.is_empty() && problems.is_empty(), "{}", problems.join("\n"));
}
