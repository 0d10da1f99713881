//! A built-in server that a test runs directly, without a lab.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use k3sup_rs_store::rpc::client::TlsFiles;
use rustix::process::{Pid, Signal, kill_process};

use super::store::Store;
use super::wait_for;

/// A server process, killed when dropped.
pub struct Server {
    child: Child,
    data: PathBuf,
    url: String,
}

impl Server {
    /// Starts `command`, which must run a server at `address` with the data directory `data`.
    pub fn start(mut command: Command, data: &Path, address: &str) -> Self {
        let log = File::create(data.with_extension("log")).expect("a log file");
        let child = command.stderr(log).spawn().expect("it starts");
        Self { child, data: data.to_owned(), url: format!("https://{address}:2379") }
    }

    /// Returns the TLS files of an administrator's client.
    pub fn files(&self) -> TlsFiles {
        let tls = self.data.join("server/tls/etcd");
        TlsFiles {
            ca: tls.join("server-ca.crt"),
            cert: tls.join("client.crt"),
            key: tls.join("client.key"),
        }
    }

    /// Waits until the server responds, and returns a client.
    #[track_caller]
    pub fn ready(&self) -> Store {
        wait_for("the server to answer", || {
            let files = self.files();
            let there = files.ca.exists() && files.cert.exists() && files.key.exists();
            let store = there.then(|| Store::with(std::slice::from_ref(&self.url), &files))?;
            store.revision().ok().map(|_| store)
        })
    }

    /// Sends SIGTERM and waits until the process exits.
    pub fn stop(&mut self) {
        kill_process(Pid::from_child(&self.child), Signal::TERM).expect("SIGTERM is sent");
        self.child.wait().expect("the process exits");
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.data.with_extension("log"));
            eprintln!("{}", log.unwrap_or_default());
        }
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
