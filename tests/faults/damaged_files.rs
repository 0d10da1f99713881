//! Fuzzes the file readers: any content must give a result or an error, without a panic and within
//! memory and CPU limits. Valid files are mutated at random and read in a child process.
//!
//! `K3SUP_TEST_DAMAGED` sets the number of mutations per file (default 400), and `K3SUP_TEST_SEED`
//! repeats a run.

use std::path::{Path, PathBuf};
use std::process::Command;

use k3sup_rs_core::pki::{Token, tls};
use k3sup_rs_inventory::{ExtraVars, Inventory};
use k3sup_rs_node::node::snapshots::inspect::{inspect, read_metadata};
use k3sup_rs_ssh::config::{LocalUser, Settings, SshConfig};
use k3sup_rs_ssh::hostkey::{HostKeyMode, HostKeys};
use k3sup_rs_store::raft::snapfile;
use k3sup_rs_store::store::state::State;
use k3sup_rs_store::store::types::{Command as Write, Put};
use k3sup_rs_store::store::wal::{Wal, WalOptions};
use russh::keys::{Algorithm, PrivateKey};
use sha2::{Digest as _, Sha256};

use crate::support::member::SingleMember;
use crate::support::seed::Random;
use crate::support::store::Store;

/// Returns the number of mutations per file.
fn rounds() -> u32 {
    std::env::var("K3SUP_TEST_DAMAGED").map_or(400, |rounds| rounds.parse().unwrap())
}

/// The variable that passes the directory of the files to the child process.
const FILES: &str = "K3SUP_TEST_DAMAGED_FILES";

const INVENTORY: &str = "\
all:
  vars: {cluster_name: c, snapshot: {schedule: '0 3 * * *', s3: {bucket: b, endpoint: s3.example.org}}}
  children:
    servers:
      hosts:
        s[1:3]: {ansible_host: 10.0.0.1, ansible_port: 22}
      vars: &common
        note: !!str 1
        long: |
          a text
          of lines
    agents: {hosts: {a1: }, vars: {<<: *common}}
";

const INI: &str = "\
[servers]
s1 ansible_host=10.0.0.1 ansible_port=22 note='a b' # one
s[2:3].example.org
[servers:vars]
ansible_user=root
list=[1, {'a': None}]
[all:children]
servers
";

const SSH_CONFIG: &str = "\
Host web* !web9
  HostName %h.example.org
  IdentityFile \"~/keys/%r at %p\"
  ProxyJump ops@[::1]:22,gate
Match host *.example.org,!x user root final
  Port=2222
  UserKnownHostsFile ${HOME}/a b
";

const TOKEN: &str =
    "K102cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824::server:secret";

/// The first file of a write-ahead log.
const SEGMENT: &str = "0000000000000001.wal";

fn small_log() -> WalOptions {
    WalOptions { segment_bytes: 8192, ..WalOptions::default() }
}

/// Writes a valid sample file for each reader.
fn make(dir: &Path) {
    let state = State::new();
    for index in 1..200 {
        let key = format!("key/{index:03}").into();
        let put = Put { key, value: vec![b'v'; 300].into(), ..Put::default() };
        state.apply(index, 1, Write::Put(put)).unwrap();
    }
    snapfile::write(&dir.join("snapshot"), 7, std::sync::Arc::new(state).export()).unwrap();
    let member = SingleMember::start();
    let store = Store::plain(std::slice::from_ref(&member.url));
    for key in 0..50 {
        store.put(&format!("key/{key}"), &"v".repeat(500)).unwrap();
    }
    std::fs::write(dir.join("database"), store.snapshot().unwrap()).unwrap();
    let mut zip = zip::ZipWriter::new(std::fs::File::create(dir.join("archive.zip")).unwrap());
    zip.start_file("archive", zip::write::SimpleFileOptions::default()).unwrap();
    std::io::copy(&mut std::fs::File::open(dir.join("snapshot")).unwrap(), &mut zip).unwrap();
    zip.finish().unwrap();
    let log = tempfile::tempdir().unwrap();
    let (wal, _) = Wal::open(log.path(), small_log()).unwrap();
    for index in 0..20 {
        wal.append(vec![(index, vec![b'e'; 90].into())], Box::new(drop)).unwrap();
    }
    wal.close().unwrap();
    std::fs::copy(log.path().join(SEGMENT), dir.join(SEGMENT)).unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let params = rcgen::CertificateParams::new(vec!["a".to_owned()]).unwrap();
    let certificate = params.self_signed(&key).unwrap().pem();
    let own = PrivateKey::random(&mut rand::rng(), Algorithm::Ed25519).unwrap();
    let known = format!("[127.0.0.1]:22,host* {}\n", own.public_key().to_openssh().unwrap());
    let texts = [
        ("inventory.yaml", INVENTORY),
        ("inventory.ini", INI),
        ("ssh_config", SSH_CONFIG),
        ("token", TOKEN),
        ("certificate", &certificate),
        ("known_hosts", &known),
    ];
    for (name, text) in texts {
        std::fs::write(dir.join(name), text).unwrap();
    }
}

/// Reads a file as the product does, and ignores the result.
fn read(name: &str, path: &Path) {
    let text = || String::from_utf8_lossy(&std::fs::read(path).unwrap()).into_owned();
    match name {
        "snapshot" | "database" | "archive.zip" => {
            let _ = read_metadata(path);
            let _ = inspect(path);
        }
        "inventory.yaml" | "inventory.ini" => drop(Inventory::load(path, ExtraVars::default())),
        "ssh_config" => {
            // This resolves the connection settings without connecting.
            if let Ok(config) = SshConfig::read(LocalUser::current(), path.to_str()) {
                drop(config.untrusted().route("web1", Settings::default()));
            }
        }
        SEGMENT => {
            let log = tempfile::tempdir().unwrap();
            std::fs::copy(path, log.path().join(SEGMENT)).unwrap();
            drop(Wal::open(log.path(), small_log()));
        }
        "token" => drop(Token::parse(&text())),
        "certificate" => drop(tls::client(&text(), None, &[])),
        "known_hosts" => {
            let own = PrivateKey::random(&mut rand::rng(), Algorithm::Ed25519).unwrap();
            let files = vec![path.to_owned()];
            let keys = HostKeys {
                files,
                learn_into: None,
                share_in: None,
                hashed: false,
                mode: HostKeyMode::Yes,
            };
            let _ = keys.check("host1", 22, own.public_key());
        }
        other => panic!("nothing reads {other}"),
    }
}

/// Applies a few mutations: changed bytes, extreme integers, and deleted, repeated or copied
/// ranges.
fn damage(bytes: &mut Vec<u8>, random: &mut Random) {
    for _ in 0..=random.below(4) {
        let at = usize::try_from(random.below(bytes.len() as u64 + 1)).unwrap();
        let end = (at + usize::try_from(random.below(200)).unwrap()).min(bytes.len());
        match random.below(8) {
            0 | 1 if at < bytes.len() => bytes[at] ^= 1 << random.below(8),
            2 if at < bytes.len() => bytes[at] = u8::try_from(random.below(256)).unwrap(),
            3 => {
                let number = [0, u64::MAX, i64::MAX.cast_unsigned(), 1 << 31]
                    [usize::try_from(random.below(4)).unwrap()];
                let place = at..(at + 8).min(bytes.len());
                let number = &number.to_le_bytes()[..place.len()];
                bytes[place].copy_from_slice(number);
            }
            4 => drop(bytes.drain(at..end)),
            5 => {
                let piece = bytes[at..end].repeat(usize::try_from(random.below(60)).unwrap());
                bytes.splice(at..at, piece);
            }
            6 => {
                let from = usize::try_from(random.below(bytes.len() as u64 + 1)).unwrap();
                let piece = bytes[from..(from + end - at).min(bytes.len())].to_vec();
                bytes.splice(at..end, piece);
            }
            _ => bytes.truncate(at.max(bytes.len() / 2)),
        }
    }
}

/// Mutates and reads the files. Runs in the child process, under resource limits.
fn read_damaged(files: &Path) {
    let mut random = Random::new();
    let work = tempfile::tempdir().unwrap();
    let mut names: Vec<PathBuf> =
        std::fs::read_dir(files).unwrap().map(|entry| entry.unwrap().path()).collect();
    names.sort();
    for file in names {
        let name = file.file_name().unwrap().to_str().unwrap();
        let whole = std::fs::read(&file).unwrap();
        // These files end in a SHA-256. Recompute it so that the reader gets past the checksum.
        let has_hash = matches!(name, "snapshot" | "database");
        for round in 0..rounds() {
            let mut bytes = whole.clone();
            if has_hash && random.below(4) > 0 {
                bytes.truncate(whole.len() - 32);
                damage(&mut bytes, &mut random);
                let hash = Sha256::digest(&bytes);
                bytes.extend_from_slice(&hash);
            } else {
                damage(&mut bytes, &mut random);
            }
            let path = work.path().join(name);
            std::fs::write(&path, &bytes).unwrap();
            eprintln!("{name}, change {round}");
            read(name, &path);
        }
    }
}

#[test]
#[ignore = "slow: run `cargo xtask test`"]
fn damaged_files_are_read_or_refused_within_a_cap() {
    if let Some(files) = std::env::var_os(FILES) {
        return read_damaged(Path::new(&files));
    }
    let files = tempfile::tempdir().unwrap();
    make(files.path());
    let mut reader = Command::new("prlimit");
    // 3 GiB of address space, and 300 s of processor time for 400 rounds.
    reader
        .arg("--as=3221225472")
        .arg(format!("--cpu={}", rounds().div_ceil(400) * 300))
        .arg(std::env::current_exe().unwrap());
    // This test is the only one in its module. Test names do not include the crate's name.
    let (_, module) = module_path!().split_once("::").unwrap();
    reader.args([module, "--include-ignored", "--nocapture", "--test-threads=1"]);
    let output = reader.env(FILES, files.path()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    let last: Vec<&str> = said.lines().rev().take(30).collect();
    let last: Vec<&str> = last.into_iter().rev().collect();
    assert!(output.status.success(), "{}: {}", output.status, last.join("\n"));
    assert!(said.contains(", change "), "the child process ran no test: {said}");
    let seed = said.lines().next().unwrap_or_default();
    eprintln!("{seed}: {} changed files were read", said.matches(", change ").count());
}
