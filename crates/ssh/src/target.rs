//! The parameters of a connection: a host's address and login. These are plain values derived from
//! inventory variables.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k3sup_rs_core::limits::CONNECT_TIMEOUT;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_lab::LabHost;

use super::binaries::Binaries;
use super::executor::Executor;
use super::hostkey::{HostKeyMode, HostKeys};
use super::ssh::hops::Hops;
use super::ssh::keys::{AskPassphrase, KeyRing};

/// The default SSH port.
pub const SSH_PORT: u16 = 22;

/// A host to connect to.
#[derive(Clone, Debug)]
pub struct Target {
    /// The host's name in the inventory, used in messages.
    pub name: String,
    /// The connection method.
    pub connection: Connection,
    /// The user to become after logging in. It is ignored on a lab host, which has only one user.
    pub escalation: Option<Become>,
}

/// The connection method for a host (`ansible_connection`).
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "most hosts have the large variant")]
pub enum Connection {
    /// Over SSH.
    Ssh(SshTarget),
    /// The host is the control node itself.
    Local,
    /// A lab host, which is started if it is not running.
    Lab(LabHost),
    /// Through a command prefix on the control node that runs its arguments on the host, such as
    /// `docker exec NAME`.
    Program(Vec<String>),
}

/// An SSH server and a login.
#[derive(Clone, Debug)]
pub struct SshTarget {
    /// The host name or address, which is also the name under which the host key is recorded.
    pub address: String,
    /// The SSH port.
    pub port: u16,
    /// The login name.
    pub user: String,
    /// The private keys to use. If empty, the default keys in `~/.ssh` are used.
    pub keys: Vec<PathBuf>,
    /// The user certificates (`CertificateFile`). If empty, those next to the keys are used.
    pub certificates: Vec<PathBuf>,
    /// Whether to use only `keys` and ignore the agent's other keys.
    pub identities_only: bool,
    /// The agent to use.
    pub agent: Agent,
    /// The password, which is tried after the keys.
    pub password: Option<Secret>,
    /// The host key files and policy, or `None` for the run's default.
    pub host_keys: Option<HostKeys>,
    /// The name under which the host key is recorded, instead of the address and port.
    pub host_key_alias: Option<String>,
    /// The per-address timeout for the TCP and SSH handshakes, or `None` for the run's default.
    pub connect_timeout: Option<Duration>,
    /// The address family to use.
    pub family: Family,
    /// The jump host, which may itself be reached through another.
    pub via: Option<Box<SshTarget>>,
}

/// The ssh-agent to query for keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Agent {
    /// The run's default agent.
    #[default]
    Usual,
    /// No agent.
    None,
    /// The agent that listens on this socket.
    At(PathBuf),
}

/// The IP address family to use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Family {
    /// IPv4 or IPv6.
    #[default]
    Any,
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl SshTarget {
    /// Creates a target for `user` at `address`, with the default port and keys.
    pub fn new(address: impl Into<String>, user: impl Into<String>) -> Self {
        Self {
            address: address.into(),
            port: SSH_PORT,
            user: user.into(),
            keys: Vec::new(),
            certificates: Vec::new(),
            identities_only: false,
            agent: Agent::Usual,
            password: None,
            host_keys: None,
            host_key_alias: None,
            connect_timeout: None,
            family: Family::Any,
            via: None,
        }
    }
}

/// The settings for working as another user (`become`).
#[derive(Clone, Debug)]
pub struct Become {
    /// The user to become.
    pub user: String,
    /// The password to send when prompted. Without one, the program must not prompt.
    pub password: Option<Secret>,
    /// The program to use.
    pub method: Method,
}

impl Become {
    /// Becomes `user` through sudo, without a password.
    pub fn new(user: impl Into<String>) -> Self {
        Self { user: user.into(), password: None, method: Method::Sudo }
    }
}

/// The program used for privilege escalation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Method {
    /// sudo(8).
    #[default]
    Sudo,
    /// doas(1), as found on OpenBSD and Alpine.
    Doas,
    /// su(1), which asks for the password of the target user.
    Su,
}

impl Method {
    /// Returns the name of the program.
    pub fn program(self) -> &'static str {
        match self {
            Self::Sudo => "sudo",
            Self::Doas => "doas",
            Self::Su => "su",
        }
    }
}

/// Changes to the command line of a [`Method`].
#[derive(Clone, Debug, Default)]
pub struct BecomeCommand {
    /// The words that replace the program's name (`become_exe`).
    pub program: Vec<String>,
    /// The options that replace the optional ones (`become_flags`).
    pub flags: Vec<String>,
}

/// The settings shared by all connections of a run.
#[derive(Clone, Debug)]
pub struct ConnectOptions {
    /// The trusted host keys and the policy for new ones.
    pub host_keys: HostKeys,
    /// The private keys, each read and decrypted once for all hosts.
    pub keys: Arc<KeyRing>,
    /// The executor binary to push.
    pub executor: Arc<Executor>,
    /// The alternative binaries for hosts on which `executor` cannot run.
    pub binaries: Arc<Binaries>,
    /// The per-address timeout for the TCP and SSH handshakes together.
    pub connect_timeout: Duration,
    /// The jump host connections, each shared by all hosts behind it.
    pub hops: Arc<Hops>,
    /// A directory for the executor on hosts whose usual ones allow no programs, or an empty text.
    pub remote_tmp: String,
}

impl ConnectOptions {
    /// Returns options that use the current user's `~/.ssh` and agent, record the keys of new hosts
    /// and push the running binary.
    pub fn new() -> Self {
        let ssh = ssh_dir();
        let known_hosts_path = ssh.join("known_hosts");
        Self {
            host_keys: HostKeys {
                files: vec![known_hosts_path.clone(), PathBuf::from("/etc/ssh/ssh_known_hosts")],
                learn_into: Some(known_hosts_path),
                share_in: None,
                hashed: false,
                mode: HostKeyMode::AcceptNew,
            },
            keys: Arc::new(KeyRing::new(ssh).with_agent(agent_socket())),
            executor: Executor::current_program(),
            binaries: Binaries::with_default_dirs(None),
            connect_timeout: CONNECT_TIMEOUT,
            hops: Arc::default(),
            remote_tmp: String::new(),
        }
    }
}

impl ConnectOptions {
    /// Sets the callback that provides passphrases for encrypted keys.
    pub fn with_passphrases(mut self, prompt: Option<Arc<AskPassphrase>>) -> Self {
        if let Some(prompt) = prompt {
            let ring = KeyRing::new(ssh_dir()).with_agent(agent_socket());
            self.keys = Arc::new(ring.with_passphrases(prompt));
        }
        self
    }
}

impl Default for ConnectOptions {
    fn default() -> Self {
        Self::new()
    }
}

/// Returns the socket of the running agent (`ssh-agent(1)`).
fn agent_socket() -> Option<PathBuf> {
    std::env::var_os("SSH_AUTH_SOCK").filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Returns `~/.ssh`, or a nonexistent path if there is no home directory.
fn ssh_dir() -> PathBuf {
    etcetera::home_dir()
        .map_or_else(|_| PathBuf::from("/nonexistent/.ssh"), |home| home.join(".ssh"))
}

/// A progress event reported while connecting or uploading.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The connection is being established.
    Connecting,
    /// The host, or the jump host before it, has sent its first bytes.
    Answered,
    /// The executor or a large file is being uploaded.
    Pushing {
        /// The number of bytes sent so far.
        sent: u64,
        /// The total number of bytes.
        total: u64,
    },
    /// The host was unknown, and its key has been recorded.
    Learned {
        /// The key's fingerprint.
        fingerprint: String,
    },
    /// A warning for the user, for example that host keys are not checked.
    Warning(String),
    /// The executor is responding.
    Ready,
}

/// A callback that receives [`Progress`] events.
pub type ProgressFn<'a> = &'a (dyn Fn(Progress) + Send + Sync);
