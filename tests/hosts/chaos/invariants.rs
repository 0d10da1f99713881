//! The checks that follow every step.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use super::hosts::{Platform, is_server};
use super::testbed::Testbed;
use crate::support::age_keys::{IDENTITY, RECIPIENT};
use crate::support::shown;

/// The number of bundles to keep. A restore of the oldest undoes several steps.
const KEPT_BACKUPS: usize = 4;

/// A bundle, and the keys that it must have.
pub struct Backup {
    pub file: PathBuf,
    pub acknowledged: BTreeSet<String>,
}

/// Background clients, one for each server. They stop when this is dropped.
pub struct Writers(Receiver<Option<(String, Instant)>>);

impl Writers {
    pub fn start(testbed: &Testbed) -> Self {
        let (sender, receiver) = mpsc::channel();
        for server in &testbed.servers {
            let (store, sender) = (testbed.store(server), sender.clone());
            let prefix = format!("chaos/{}/{server}", testbed.unique_name());
            // The thread is never joined, because a call to a hung server takes minutes.
            std::thread::spawn(move || {
                let started_at = Instant::now();
                for number in 0..u32::MAX {
                    let key = format!("{prefix}/{number}");
                    if sender
                        .send(store.put(&key, &key).is_ok().then(|| (key, Instant::now())))
                        .is_err()
                    {
                        return;
                    }
                    std::thread::sleep(Duration::from_millis(200) + started_at.elapsed() / 20);
                }
            });
        }
        Self(receiver)
    }

    /// Returns the keys whose writes were acknowledged, and when.
    pub fn stop(self) -> Vec<(String, Instant)> {
        self.0.try_iter().flatten().collect()
    }
}

impl Testbed {
    /// Asserts that the cluster serves, has all its data, satisfies `doctor` and can be backed up.
    pub fn assert_invariants(&mut self) {
        for host in self.nodes.clone() {
            self.eventually(|testbed| testbed.probe(&host));
        }
        self.assert_no_write_is_lost();
        if self.platform.has_pods() {
            self.assert_application_is_intact();
        }
        self.eventually(|testbed| match testbed.doctor().iter().find(|it| it.is_bad()) {
            Some(problem) => Err(format!("doctor has a bad finding: {problem}")),
            None => Ok(()),
        });
        if !self.backups.is_empty() {
            self.back_up();
        }
    }

    /// Checks that the store, the application and DNS answer a client on `host`.
    pub fn probe(&self, host: &str) -> Result<(), String> {
        // On a machine, an agent's proxy listens only on the machine's own loopback address.
        if is_server(host) || self.platform == Platform::Lab {
            let result = self.store(host).put("chaos/probe", "");
            result.map_err(|error| format!("{host} accepts no write: {error}"))?;
        }
        if self.platform.has_pods() { self.probe_application(host) } else { Ok(()) }
    }

    /// Also detects a split brain, because each server must have the writes of all others.
    fn assert_no_write_is_lost(&mut self) {
        let key = format!("chaos/{}/end", self.unique_name());
        self.eventually(|it| it.store(&it.servers[0]).put(&key, &key).map_err(|e| e.to_string()));
        self.acknowledged.insert(key);
        for server in self.servers.clone() {
            let (_, pairs) = self.eventually(|testbed| {
                let store = testbed.store(&server);
                let (_, members) = store.members().map_err(|error| error.to_string())?;
                if members.len() != testbed.servers.len() || members.iter().any(|it| it.is_learner)
                {
                    return Err(format!("the voters are not the inventory's servers: {members:?}"));
                }
                store.all().map_err(|error| format!("{server} cannot be read: {error}"))
            });
            let is_lost = |key: &&String| pairs.get(*key).is_none_or(|(value, _)| value != *key);
            let lost: Vec<_> = self.acknowledged.iter().filter(is_lost).take(10).collect();
            assert!(lost.is_empty(), "[{}] {server} has lost writes, such as {lost:?}", self.label);
        }
    }

    /// Makes the first bundle. From now on, every step ends with another.
    pub fn start_backups(&mut self) {
        fs::write(self.directory.join("identity"), IDENTITY).unwrap();
        self.back_up();
    }

    /// Makes a bundle, and asserts that it opens on a machine that has nothing else.
    fn back_up(&mut self) {
        let prefix = self.unique_name();
        let output = self.ok(&format!("snapshot save --name {prefix}"));
        let mut words = output.split(|c: char| !c.is_alphanumeric() && c != '-');
        let name = words.find(|word| word.starts_with(&prefix)).expect("the snapshot's name");
        self.ok(&format!("snapshot fetch {name} --file {prefix}.age --recipient {RECIPIENT}"));

        let file = self.directory.join(format!("{prefix}.age"));
        let empty = tempfile::tempdir().unwrap();
        let mut rehearse = self.control.command(empty.path());
        rehearse.args(["snapshot", "rehearse"]).arg(&file).env("TMPDIR", empty.path());
        let output =
            rehearse.arg("--identity").arg(self.directory.join("identity")).output().unwrap();
        assert!(
            output.status.success(),
            "[{}] the bundle does not open: {}",
            self.label,
            shown(&output)
        );

        self.backups.push(Backup { file, acknowledged: self.acknowledged.clone() });
        if self.backups.len() > KEPT_BACKUPS {
            fs::remove_file(self.backups.remove(0).file).unwrap();
        }
    }
}
