//! Canaries: known secrets, and searches for places where they must not appear.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use regex::bytes::Regex;

use crate::fleet::Fleet;
use crate::machines::Machine;
use crate::trees::Tree;

/// The secrets, each with a description and a pattern that matches it.
#[derive(Clone)]
pub struct Canaries(Arc<Mutex<Vec<(String, Regex)>>>);

/// A background scan of all processes on this machine, including those of the test hosts.
pub struct ProcessScan {
    over: Arc<AtomicBool>,
    thread: JoinHandle<Vec<String>>,
}

impl Canaries {
    /// Adds a token to the inventory, and registers it along with the sudo password and the SSH
    /// key.
    pub fn of(fleet: &mut Fleet) -> Self {
        let token = format!("token{:032x}", rand::random::<u128>());
        fleet.common = format!("    token: {token}\n");
        let canaries = Self(Arc::default());
        canaries.add("the token", &token);
        canaries.add("the password for sudo", &fleet.network.password);
        canaries.add_key("the key for SSH", &fleet.network.key());
        canaries
    }

    fn add(&self, what: &str, secret: &str) {
        let pattern = Regex::new(&regex::escape(secret)).unwrap();
        self.0.lock().unwrap().push((what.to_owned(), pattern));
    }

    /// Registers one line of a PEM key.
    fn add_key(&self, what: &str, path: &Path) {
        let key = fs::read_to_string(path).unwrap();
        assert!(key.contains("PRIVATE KEY"), "{}", path.display());
        // Use the last full line, because the first lines are the same in all keys of a type.
        let line =
            key.lines().filter(|line| !line.starts_with("---")).rfind(|line| line.len() >= 60);
        self.add(what, line.unwrap());
    }

    /// Registers every private key that a host wrote.
    pub fn add_keys_of(&self, machine: &Machine, tree: &Tree) {
        let keys: Vec<_> = tree.ending(".key").collect();
        assert!(!keys.is_empty(), "{} has no keys", machine.name);
        for key in keys {
            let what = format!("{}'s {}", machine.name, key.display());
            self.add_key(&what, &machine.root.join(key));
        }
    }

    fn found(&self, text: &[u8]) -> Option<String> {
        let all = self.0.lock().unwrap();
        all.iter().find(|(_, secret)| secret.is_match(text)).map(|(what, _)| what.clone())
    }

    /// Asserts that `text` contains no secret.
    #[track_caller]
    pub fn assert_not_in(&self, place: &str, text: &[u8]) {
        if let Some(what) = self.found(text) {
            panic!("{what} is in {place}:\n{}", String::from_utf8_lossy(text));
        }
    }

    /// Asserts that a host's journal and world-readable files contain no secret.
    #[track_caller]
    pub fn scan_host(&self, fleet: &Fleet, machine: &Machine, tree: &Tree) {
        for path in tree.open_to_all() {
            let Ok(text) = fs::read(machine.root.join(path)) else { continue };
            let place = format!("{}:/{}", machine.name, path.display());
            if let Some(what) = self.found(&text) {
                panic!("{what} is in {place}, which everybody may read");
            }
        }
        let journal = fleet.on(&machine.name, "journalctl -q --no-pager -o cat");
        assert!(!journal.is_empty());
        self.assert_not_in(&format!("{}'s journal", machine.name), journal.as_bytes());
    }

    /// Asserts that no file on the control node that other users can read contains a secret.
    #[track_caller]
    pub fn scan_control_node(&self, directory: &Path) {
        for entry in fs::read_dir(directory).unwrap().flatten() {
            let (path, meta) = (entry.path(), entry.metadata().unwrap());
            if meta.is_dir() {
                self.scan_control_node(&path);
            } else if meta.is_file() && meta.mode() & 0o077 != 0 {
                let what = self.found(&fs::read(&path).unwrap());
                assert!(what.is_none(), "{what:?} is in {}", path.display());
            }
        }
    }

    /// Starts scanning the arguments and environments of all processes.
    pub fn watch(&self) -> ProcessScan {
        let over = Arc::new(AtomicBool::new(false));
        let (canaries, done) = (self.clone(), Arc::clone(&over));
        let thread = std::thread::spawn(move || {
            let mut seen = Vec::new();
            while !done.load(Ordering::Relaxed) {
                let started_at = std::time::Instant::now();
                canaries.processes(&mut seen);
                crate::support::rest(started_at, 50);
            }
            seen
        });
        ProcessScan { over, thread }
    }

    fn processes(&self, seen: &mut Vec<String>) {
        for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
            for name in ["cmdline", "environ"] {
                // Most entries in /proc are not processes, and a process may have exited.
                let Ok(text) = fs::read(entry.path().join(name)) else { continue };
                if let Some(what) = self.found(&text) {
                    let argv = fs::read(entry.path().join("cmdline")).unwrap_or_default();
                    seen.push(format!("{what}: {name} of {}", String::from_utf8_lossy(&argv)));
                }
            }
        }
    }
}

impl ProcessScan {
    /// Stops the scan and asserts that it found no secret.
    pub fn end(self) {
        self.over.store(true, Ordering::Relaxed);
        let seen = self.thread.join().unwrap();
        assert!(seen.is_empty(), "secrets of processes: {seen:#?}");
    }
}
