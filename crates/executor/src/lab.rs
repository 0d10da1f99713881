//! The client with which the executor on a lab host (a host simulated by `k3sup-rs lab`) calls that
//! host's supervisor, the process that manages its services in place of systemd.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use k3sup_rs_protocol::ServiceFacts;
use serde::{Deserialize, Serialize};

/// A request to the supervisor.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "lowercase")]
pub enum Request {
    /// Reports the service's state without changing it.
    Status {
        /// The service name.
        name: String,
    },
    /// Starts the service unless it is running. Responds once it is ready or has failed.
    Start {
        /// The service name.
        name: String,
    },
    /// Stops the service if it is running. Responds once it has exited.
    Stop {
        /// The service name.
        name: String,
    },
    /// Stops the service and starts it again.
    Restart {
        /// The service name.
        name: String,
    },
    /// Makes the service reload its configuration.
    ReloadService {
        /// The service name.
        name: String,
    },
    /// Makes the service start with the host.
    Enable {
        /// The service name.
        name: String,
    },
    /// Prevents the service from starting with the host.
    Disable {
        /// The service name.
        name: String,
    },
    /// Reloads units. This is a no-op, because units are read on every start.
    Reload,
}

/// The supervisor's response to a request.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Response {
    /// The error message, if the request failed.
    pub error: Option<String>,
    /// The service's current state, or `None` after [`Request::Reload`].
    pub service: Option<ServiceFacts>,
}

/// The environment variable that holds a lab host's directory. It is set for every command that the
/// host runs.
pub const ROOT_VARIABLE: &str = "K3SUP_LAB_ROOT";

/// Returns the path of the supervisor's control socket for the host whose directory is `root`.
pub fn supervisor_socket(root: &Path) -> PathBuf {
    root.join("run/supervisor.sock")
}

/// Sends one request to the supervisor of the host whose directory is `root`, and waits up to
/// `timeout` for the response.
pub fn call(root: &Path, request: &Request, timeout: Duration) -> io::Result<Response> {
    let mut stream = UnixStream::connect(supervisor_socket(root))?;
    stream.set_read_timeout(Some(timeout.max(Duration::from_millis(1))))?;
    let mut line = serde_json::to_string(request)?;
    line.push('\n');
    stream.write_all(line.as_bytes())?;
    let mut response = String::new();
    match BufReader::new(stream).read_line(&mut response) {
        Ok(0) => Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "the lab host's supervisor closed the connection",
        )),
        Ok(_) => Ok(serde_json::from_str(&response)?),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "the lab host's supervisor did not respond in time",
        )),
        Err(error) => Err(error),
    }
}
