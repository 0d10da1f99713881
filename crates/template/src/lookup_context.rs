//! The interface through which templates access the control node. This module only defines it; the
//! runner attaches a [`LookupContext`] to the variables ([`super::Vars::with_outside`]).

use std::fmt;
use std::path::{Path, PathBuf};

use chrono::{DateTime, FixedOffset, Utc};
use k3sup_rs_core::secret::Secret;
use serde_json::{Map, Value as Json};

/// The metadata of a path, after following links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PathMetadata {
    /// Whether it is a regular file.
    pub is_file: bool,
    /// Whether it is a directory.
    pub is_directory: bool,
    /// Whether the path itself is a symbolic link.
    pub is_link: bool,
    /// Whether it is a mount point.
    pub is_mount: bool,
    /// The device and inode numbers.
    pub id: (u64, u64),
}

/// A request of the `url` lookup.
#[derive(Clone, Debug, Default)]
pub struct UrlLookupRequest {
    /// The URL.
    pub url: String,
    /// The header names and values.
    pub headers: Vec<(String, String)>,
    /// The user name and password for basic authentication.
    pub login: Option<(String, Secret)>,
    /// Whether to verify the server's certificate.
    pub check_certificate: bool,
    /// The timeout, in seconds.
    pub timeout: u64,
}

/// The options of the `url` lookup that determine how its request is sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UrlTransport {
    /// Whether to ignore the proxy that the environment names.
    pub bypass_proxy: bool,
    /// Whether a redirect is an error.
    pub refuse_redirects: bool,
    /// Whether to send the login only after the server has asked for it.
    pub await_challenge: bool,
    /// The names of the headers that are not sent to the target of a redirect.
    pub unredirected_headers: Vec<String>,
    /// A PEM file with the certificates to trust instead of the system's.
    pub ca_path: Option<PathBuf>,
    /// A Unix socket to connect to instead of the URL's host.
    pub unix_socket: Option<PathBuf>,
}

/// The kind of a plugin next to a project's playbook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PluginKind {
    /// `filter_plugins/`.
    Filter,
    /// `test_plugins/`.
    Test,
    /// `lookup_plugins/`.
    Lookup,
}

/// The control node as templates see it. Operations that an implementation omits fail with a
/// descriptive error.
pub trait LookupContext: fmt::Debug + Send + Sync {
    /// Decrypts text that `ansible-vault` encrypted.
    fn open_vault(&self, encrypted: &str) -> Result<Secret, String>;

    /// Like [`Self::open_vault`], for a file that may not be text.
    fn open_vault_bytes(&self, encrypted: &str) -> Result<Vec<u8>, String> {
        self.open_vault(encrypted).map(|plain| plain.expose().into())
    }

    /// Notes that `what` cannot be decrypted, and returns whether a stand-in may take its place.
    fn skips(&self, what: &str) -> bool {
        let _ = what;
        false
    }

    /// Returns whether `text` has the value of an environment variable, or of a private file, that has been read
    /// and is named like a credential.
    fn has_credential(&self, text: &str) -> bool {
        let _ = text;
        false
    }

    /// Treats `plain`, which another program has decrypted, like a result of [`Self::open_vault`].
    fn add_plaintext(&self, encrypted: &str, plain: &Secret) {
        let _ = (encrypted, plain);
    }

    /// Returns whether `text` is the plaintext of a value that [`Self::open_vault`] has decrypted.
    fn is_from_vault(&self, text: &str) -> bool {
        let _ = text;
        false
    }

    /// Returns the values that [`Self::open_vault`] has decrypted and that occur in `text`. They
    /// include the strings that an encrypted file of variables defines.
    fn vault_values_in(&self, text: &str) -> Vec<Secret> {
        let _ = text;
        Vec::new()
    }

    /// Returns the directory that path filters and tests resolve relative paths against.
    fn working_directory(&self) -> PathBuf {
        PathBuf::new()
    }

    /// Records a warning for the user.
    fn warn(&self, message: String) {
        let _ = message;
    }

    /// Returns the warnings that were recorded since the last call.
    fn take_warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the trace in which templates note what they read.
    fn trace(&self) -> Option<&super::InputTrace> {
        None
    }

    /// Returns whether a lookup has written a file or run a command since the last call.
    fn take_side_effects(&self) -> bool {
        false
    }

    /// Returns the value and the origin of the Ansible setting `name`, or `None` if it is unknown.
    fn setting(&self, name: &str) -> Result<Option<(Json, String)>, String> {
        Err(format!("cannot read `{name}`: this template has no access to Ansible's settings"))
    }

    /// Reads a file. Returns `None` if it does not exist.
    fn read(&self, path: &Path) -> Result<Option<Vec<u8>>, String> {
        Err(format!("{} cannot be read here: this template has no access to files", path.display()))
    }

    /// Returns the metadata of a path, or `None` if it does not exist.
    fn look(&self, path: &Path) -> Option<PathMetadata> {
        let _ = path;
        None
    }

    /// Resolves the symbolic links in the existing part of `path`.
    fn real(&self, path: &Path) -> PathBuf {
        path.to_owned()
    }

    /// Returns the paths that match a shell glob.
    fn glob(&self, pattern: &str) -> Vec<PathBuf> {
        let _ = pattern;
        Vec::new()
    }

    /// Writes a file that only its owner can read, creating private directories for it.
    fn write(&self, path: &Path, text: &str) -> Result<(), String> {
        let _ = text;
        Err(format!(
            "{} cannot be written here: this template has no access to files",
            path.display()
        ))
    }

    /// Returns the value of an environment variable.
    fn environment(&self, name: &str) -> Option<String> {
        let _ = name;
        None
    }

    /// Runs a shell command and returns its output. Fails if the command fails.
    fn run(&self, command: &str) -> Result<String, String> {
        let _ = command;
        Err("this template is not allowed to run commands".to_owned())
    }

    /// Sends `request` and returns the response body.
    fn fetch(&self, request: &UrlLookupRequest) -> Result<Vec<u8>, String> {
        Err(format!("cannot fetch {}: this template has no access to the network", request.url))
    }

    /// Like [`Self::fetch`], with options for the transport.
    fn fetch_with(
        &self,
        request: &UrlLookupRequest,
        transport: &UrlTransport,
    ) -> Result<Vec<u8>, String> {
        let plain =
            UrlTransport { await_challenge: transport.await_challenge, ..UrlTransport::default() };
        if *transport != plain {
            return Err("the connection options of the `url` lookup are not available here".into());
        }
        self.fetch(request)
    }

    /// Fills `bytes` with random data.
    fn random(&self, bytes: &mut [u8]) -> Result<(), String> {
        let _ = bytes;
        Err("random numbers are not available here: this template has no access to the \
             control node"
            .to_owned())
    }

    /// Returns the current time with the local UTC offset.
    fn now(&self) -> Option<DateTime<FixedOffset>> {
        None
    }

    /// Returns the local UTC offset at `time`, which depends on daylight saving time.
    fn offset_at(&self, time: DateTime<Utc>) -> Option<FixedOffset> {
        let _ = time;
        self.now().map(|now| *now.offset())
    }

    /// Adds the plugins in the directory of a playbook or role.
    fn add_plugin_root(&self, directory: &Path) {
        let _ = directory;
    }

    /// Like [`Self::plugin`], for a lookup that may read variables. `variable` evaluates one of
    /// `variable_names`, and may call other plugins.
    ///
    /// Instead of a name, it also takes a path into `hostvars` as a JSON array:
    /// - `[]` gives the names of the hosts.
    /// - `["host"]` maps each variable of that host to whether it is a constant that is not secret.
    ///   It gives null if there is no such host.
    /// - `["host", "name"]` evaluates one of these variables.
    fn lookup_plugin(
        &self,
        name: &str,
        terms: &[Json],
        named: &Map<String, Json>,
        variable_names: &[&str],
        variable: &dyn Fn(&str) -> Result<Json, String>,
    ) -> Result<Json, String> {
        let _ = (variable_names, variable);
        self.plugin(PluginKind::Lookup, name, terms, named)
    }

    /// Returns whether the project or an installed collection has a plugin with this name.
    fn has_plugin(&self, kind: PluginKind, name: &str) -> bool {
        let _ = (kind, name);
        false
    }

    /// Calls a plugin and returns its result.
    fn plugin(
        &self,
        kind: PluginKind,
        name: &str,
        arguments: &[Json],
        named: &Map<String, Json>,
    ) -> Result<Json, String> {
        let _ = (kind, arguments, named);
        Err(format!("cannot run the plugin `{name}`: this template has no access to plugins"))
    }
}
