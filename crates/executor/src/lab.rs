//! Asking a lab host's supervisor, from the executor that runs on that host.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use k3sup_rs_cluster::protocol::ServiceFacts;
use serde::{Deserialize, Serialize};

/// What the supervisor is asked.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "lowercase")]
pub enum Request {
    /// Only tell how it is.
    Status {
        /// The service.
        name: String,
    },
    /// Start it if it does not run; answers when it is ready or has failed.
    Start {
        /// The service.
        name: String,
    },
    /// Stop it if it runs; answers when it has ended.
    Stop {
        /// The service.
        name: String,
    },
    /// Stop and start.
    Restart {
        /// The service.
        name: String,
    },
    /// Make it read its configuration again.
    ReloadService {
        /// The service.
        name: String,
    },
    /// Start it with the host.
    Enable {
        /// The service.
        name: String,
    },
    /// Do not start it with the host.
    Disable {
        /// The service.
        name: String,
    },
    /// Units are read at each start, so there is nothing to do.
    Reload,
}

/// What the supervisor answers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Response {
    /// Why it could not be done.
    pub error: Option<String>,
    /// How the service is now; `None` after [`Request::Reload`].
    pub service: Option<ServiceFacts>,
}

/// Environment variable with a lab host's own directory, set for every command that it runs.
pub const ROOT_VARIABLE: &str = "K3SUP_LAB_ROOT";

/// The control socket of the supervisor of the host whose directory is `root`.
pub fn supervisor_socket(root: &Path) -> PathBuf {
    root.join("run/supervisor.sock")
}


/// Sends one request to the supervisor of the host whose directory is `root` and waits at most
/// `timeout` for the answer.
pub fn call(root: &Path, request: &Request, timeout: Duration) -> io::Result<Response> {
    let mut stream = UnixStream::connect(supervisor_socket(root))?;
    stream.set_read_timeout(Some(timeout.max(Duration::from_millis(1))))?;
    let mut line = serde_json::to_string(request)?;
    line.push('\n');
    stream.write_all(line.as_bytes())?;
    let mut answer = String::new();
    match BufReader::new(stream).read_line(&mut answer) {
        Ok(0) => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the supervisor hung up")),
        Ok(_) => Ok(serde_json::from_str(&answer)?),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(io::Error::new(io::ErrorKind::TimedOut, "the supervisor did not answer in time"))
        }
        Err(error) => Err(error),
    }
}
