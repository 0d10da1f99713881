//! Compares the time and memory of a node's volume backup and restore with those of plain restic.
//!
//! Run `cargo bench --bench volumes -- RESTIC [BINARY]`.
//! It needs GNU time. The files are random, and the repository is a local directory.

#![allow(
    clippy::expect_used,
    clippy::print_stdout,
    reason = "benchmarks fail by panicking, and print their results"
)]

use std::path::Path;
use std::process::Command;
use std::time::Instant;

const SIZES_MIB: [u32; 2] = [200, 2000];

const VOLUME: &str = r#"{"claim": "a/b", "claim_uid": "1", "path": "HOME/data"}"#;

const CONFIG: &str = r#"{"cluster": "c", "node": "n", "schedule": "@daily", "retention": 14, "restic": "HOME/restic",
    "environment": {"RESTIC_PASSWORD": "p", "RESTIC_REPOSITORY": "HOME/ours"},
    "kubeconfig": "", "ctr": [], "protected": [], "directory": "HOME/state", "reserve_percent": 0}"#;

fn shell(home: &Path, script: &str) -> String {
    let mut command = Command::new("sh");
    command.args(["-ec", &script.replace("HOME", &home.to_string_lossy())]).current_dir(home);
    let output = command
        .env("RESTIC_PASSWORD", "p")
        .env("RESTIC_CACHE_DIR", "cache")
        .output()
        .expect("a shell");
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy_owned(output.stdout)
}

/// Returns the seconds until the results of `command` are on disk, and the MiB of its largest process.
fn measure(home: &Path, setup: &str, command: &str) -> (f64, u64) {
    shell(home, &format!("{setup}; sync -f ."));
    let started_at = Instant::now();
    let kib = shell(
        home,
        &format!("/usr/bin/time -f %M -o memory {command} >output; sync -f .; cat memory"),
    );
    (started_at.elapsed().as_secs_f64(), kib.trim().parse::<u64>().expect("a number") / 1024)
}

fn main() {
    let mut arguments = std::env::args().skip(1).filter(|it| it != "--bench");
    let restic = arguments.next().expect("the absolute path of restic");
    let binary = arguments.next().unwrap_or_else(|| env!("CARGO_BIN_EXE_k3sup-rs").to_owned());
    let base = std::env::var_os("BENCH_DIR").map_or_else(std::env::temp_dir, Into::into);
    let home = &base.join(format!("k3sup-volumes-{}", std::process::id()));
    let backup = r#"{"backup": {"claims": [], "force": false}}"#;
    let restore = &format!(r#"{{"restore": [[{VOLUME}], {{}}]}}"#);
    println!("| Size | Step | k3sup-rs | restic | Ratio | With a listing and a tag | Ratio |");
    println!("|--:|---|--:|--:|--:|--:|--:|");
    for size in SIZES_MIB {
        std::fs::create_dir(home).expect("a directory");
        // A copy of the repository has the same cost of deriving its key.
        shell(
            home,
            &format!(
            "ln -s '{restic}' restic; mkdir data state; ./restic -r plain init; cp -a plain ours
            echo '{{\"volumes\": [{{\"volume\": {VOLUME}}}]}}' >state/state.json
            head -c {size}M /dev/urandom | split -a 4 -b 1M - data/"
        ),
        );
        for (step, setup, request, plain) in [
            ("first backup", "true", backup, "backup data"),
            ("unchanged backup", "true", backup, "backup data"),
            ("restore", "rm -r data", restore, "restore latest --sparse --verify --target ."),
        ] {
            let peer = measure(home, setup, &format!("./restic -r plain {plain}"));
            // A backup needs these two commands besides, to notice an emptied volume and to count as complete.
            let checks = "sh -ec './restic -r plain snapshots --no-lock; ./restic -r plain tag --add complete latest'";
            let checked =
                peer.0 + if request == backup { measure(home, "true", checks).0 } else { 0.0 };
            let setup = format!("{setup}; echo '[{CONFIG}, {request}]' >request");
            let ours = measure(home, &setup, &format!("'{binary}' host-task volumes <request"));
            shell(home, &format!("grep -q '\"files\": {size}' output"));
            println!(
                "| {size} MiB | {step} | {:.1} s, {} MiB | {:.1} s, {} MiB | {:.2} | {checked:.1} s | {:.2} |",
                ours.0,
                ours.1,
                peer.0,
                peer.1,
                ours.0 / peer.0,
                ours.0 / checked
            );
        }
        std::fs::remove_dir_all(home).expect("removed");
    }
}
