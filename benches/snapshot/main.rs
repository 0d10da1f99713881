//! Measures the time and memory of `snapshot show` and `snapshot diff` for 10,000 and 100,000 objects.
//!
//! Run `cargo bench --bench snapshot [-- BINARY]`; the recorded results are in docs/benchmarks.md.
//! It needs GNU time. The snapshots are etcd databases, which a stand-alone member writes.

#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "benchmarks fail by panicking, and print their results"
)]

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

const SIZES: [usize; 2] = [10_000, 100_000];
const RUNS: usize = 3;
const PUTS_PER_TRANSACTION: usize = 100;

/// Each command, with text that its output must contain. `N` is the number of objects.
const COMMANDS: [(&str, &str); 5] = [
    ("show a.db", "Deployment"),
    ("show a.db all", "object-9999 "),
    ("show a.db -n team-7 deployment/object-7", "image: app:1"),
    ("diff a.db a.db", " 0 changed"),
    ("diff a.db b.db --fields", " N changed"),
];

/// Encodes a length-delimited protobuf field with a number below 16.
fn field(number: u8, content: impl AsRef<[u8]>) -> Vec<u8> {
    let (mut bytes, mut length) = (vec![(number << 3) | 2], content.as_ref().len());
    while length >= 0x80 {
        bytes.push(length.to_le_bytes()[0] | 0x80);
        length >>= 7;
    }
    bytes.push(length.to_le_bytes()[0]);
    bytes.extend_from_slice(content.as_ref());
    bytes
}

fn pair(number: u8, key: &str, value: &str) -> Vec<u8> {
    field(number, [field(1, key), field(2, value)].concat())
}

/// Returns the key and value of an object of about 1 KiB: a `ConfigMap` or a Deployment in protobuf,
/// or a custom resource in JSON.
fn object(index: usize, version: u8) -> (String, Vec<u8>) {
    let (name, namespace) = (format!("object-{index}"), format!("team-{}", index % 100));
    let mut settings: Vec<_> =
        (0..20).map(|n| (format!("SETTING_{n}"), format!("{index:032}"))).collect();
    let image = format!("app:{version}");
    let stored = |api_version: &str, kind: &str, fields: Vec<u8>| {
        let metadata = field(1, [field(1, &name), field(3, &namespace)].concat());
        [b"k8s\0".to_vec(), pair(1, api_version, kind), field(2, [metadata, fields].concat())]
            .concat()
    };
    let (collection, value) = if index % 3 == 1 {
        let env = settings.iter().flat_map(|(key, value)| pair(7, key, value)).collect();
        let container = [field(1, "app"), field(2, image), env].concat();
        let spec = field(2, field(3, field(2, field(2, container))));
        ("deployments", stored("apps/v1", "Deployment", spec))
    } else {
        settings.push(("image".to_owned(), image));
        if index.is_multiple_of(3) {
            let data = settings.iter().flat_map(|(key, value)| pair(2, key, value)).collect();
            ("configmaps", stored("v1", "ConfigMap", data))
        } else {
            let spec: Vec<_> =
                settings.iter().map(|(key, value)| format!("{key:?}:{value:?}")).collect();
            let json = format!(
                r#"{{"apiVersion":"example.com/v1","kind":"Widget","metadata":{{"name":"{name}","namespace":"{namespace}"}},"spec":{{{}}}}}"#,
                spec.join(",")
            );
            ("example.com/widgets", json.into_bytes())
        }
    };
    (format!("/registry/{collection}/{namespace}/{name}"), value)
}

/// Sends a transaction to the member's JSON gateway, and returns whether it succeeded.
fn put(address: &str, objects: &[(String, Vec<u8>)]) -> std::io::Result<bool> {
    let puts = objects.iter().map(|(key, value)| {
        let (key, value) = (STANDARD.encode(key), STANDARD.encode(value));
        format!(r#"{{"request_put":{{"key":"{key}","value":"{value}"}}}}"#)
    });
    let body = format!(r#"{{"success":[{}]}}"#, puts.collect::<Vec<_>>().join(","));
    let head = format!("POST /v3/kv/txn HTTP/1.0\r\nContent-Length: {}\r\n\r\n", body.len());
    let (mut stream, mut response) = (TcpStream::connect(address)?, String::new());
    stream.write_all((head + &body).as_bytes())?;
    stream.read_to_string(&mut response)?;
    Ok(response.contains(r#""succeeded":true"#))
}

fn write_snapshot(binary: &Path, file: &Path, count: usize, version: u8) {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let [client, peer] = listeners.map(|it| it.local_addr().expect("its address").to_string());
    let data = tempfile::tempdir().expect("a directory");
    let mut member = Command::new(binary)
        .args(["etcd", "--listen-peer-urls", &format!("http://{peer}")])
        .args(["--listen-client-urls", &format!("http://{client}")])
        .args(["--advertise-client-urls", &format!("http://{client}")])
        .current_dir(&data)
        .stderr(Stdio::null())
        .spawn()
        .expect("the member starts");
    let deadline = Instant::now() + Duration::from_secs(30);
    while !put(&client, &[object(0, version)]).unwrap_or(false) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(50));
    }
    let objects: Vec<_> = (0..count).map(|index| object(index, version)).collect();
    let is_written =
        objects.chunks(PUTS_PER_TRANSACTION).all(|it| put(&client, it).unwrap_or(false));
    let save = ["etcdctl", "--endpoints", &client, "snapshot", "save"];
    let saved = Command::new(binary).args(save).arg(file).output().expect("etcdctl runs");
    member.kill().expect("the member stops");
    member.wait().expect("the member ends");
    assert!(is_written && saved.status.success(), "{saved:?}");
}

/// Returns the seconds and the peak resident memory in MiB of one run.
fn measure(binary: &Path, directory: &Path, command: &str, expected: &str) -> (f64, f64) {
    let mut time = Command::new("time");
    time.args(["-f", "%M"]).arg(binary).arg("snapshot").args(command.split(' '));
    let started_at = Instant::now();
    let output = time.current_dir(directory).output().expect("GNU time is installed");
    let seconds = started_at.elapsed().as_secs_f64();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{command}: {errors}");
    (seconds, errors.trim().parse::<f64>().expect("the peak memory in KiB") / 1024.0)
}

/// Returns the heading of the column for `count` objects, and the median run of each command.
fn measure_commands(binary: &Path, count: usize) -> (String, [(f64, f64); COMMANDS.len()]) {
    let directory = tempfile::tempdir().expect("a directory");
    for (name, version) in [("a.db", 1), ("b.db", 2)] {
        write_snapshot(binary, &directory.path().join(name), count, version);
    }
    let size = std::fs::metadata(directory.path().join("a.db")).expect("the file").len() >> 20;
    let medians = COMMANDS.map(|(command, expected)| {
        let expected = expected.replace('N', &count.to_string());
        let mut runs = [(); RUNS].map(|()| measure(binary, directory.path(), command, &expected));
        runs.sort_by(|one, other| one.0.total_cmp(&other.0));
        runs[RUNS / 2]
    });
    (format!("{count} objects ({size} MiB)"), medians)
}

fn main() {
    let named = std::env::args().skip(1).find(|argument| !argument.starts_with('-'));
    let binary = std::fs::canonicalize(named.as_deref().unwrap_or(env!("CARGO_BIN_EXE_k3sup-rs")));
    let binary = binary.expect("the binary exists");
    let [(few_heading, few), (many_heading, many)] =
        SIZES.map(|count| measure_commands(&binary, count));
    println!(
        "| `snapshot …` | {few_heading} | {many_heading} | Growth of time | Growth of memory |"
    );
    println!("|---|--:|--:|--:|--:|");
    let cell = |(seconds, memory): (f64, f64)| format!("{seconds:.2} s, {memory:.0} MiB");
    for (((command, _), few), many) in COMMANDS.into_iter().zip(few).zip(many) {
        let (time, memory) = (many.0 / few.0, many.1 / few.1);
        println!("| `{command}` | {} | {} | {time:.1} | {memory:.1} |", cell(few), cell(many));
    }
}
