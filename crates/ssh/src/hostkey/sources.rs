//! The sources of host keys besides `known_hosts`: `KnownHostsCommand` and `RevokedHostKeys`. A
//! source that fails rejects every key.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use russh::keys::{Certificate, HashAlg, PublicKey};

use super::{KnownHostsRecord, host_key_error, parse, records};
use crate::RemoteError;
use crate::config::tokens::expand;
use crate::pipe::sanitize;

/// The start of a key revocation list (OpenSSH's `PROTOCOL.krl`).
const KRL_MAGIC: &[u8] = b"SSHKRL\n\0";

/// The additional sources for one host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeySources {
    pub(crate) command: Option<KnownHostsCommand>,
    pub(crate) revocation_files: Vec<PathBuf>,
}

/// A program that prints `known_hosts` lines. It runs without a shell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KnownHostsCommand {
    /// The option and its location, for messages.
    pub(crate) label: String,
    pub(crate) program: String,
    /// The arguments, tokens not expanded.
    pub(crate) arguments: Vec<String>,
    /// The tokens that do not depend on the offered key.
    pub(crate) tokens: BTreeMap<char, String>,
}

/// The key that a server offers, with its certificate if it has one.
pub(crate) struct OfferedKey {
    pub(crate) key: PublicKey,
    pub(crate) certificate: Option<Certificate>,
}

impl OfferedKey {
    /// Returns `TYPE BASE64`.
    fn line(&self) -> io::Result<String> {
        let certificate = self.certificate.as_ref().map(Certificate::to_openssh);
        certificate.unwrap_or_else(|| self.key.to_openssh()).map_err(io::Error::other)
    }

    fn fingerprint(&self) -> String {
        self.key.fingerprint(HashAlg::Sha256).to_string()
    }
}

impl KeySources {
    /// Returns the command's records. Before the key exchange, nothing has been `offered`.
    pub(crate) fn records(
        &self,
        host: &str,
        port: u16,
        offered: Option<&OfferedKey>,
    ) -> Result<Vec<KnownHostsRecord>, RemoteError> {
        let Some(command) = &self.command else { return Ok(Vec::new()) };
        let text = command.run(&records::lookup_name(host, port), offered).map_err(|error| {
            host_key_error(
                format!("cannot check the key of {host}: {}: {error}", command.label),
                "correct the command; it must also succeed for a host that it does not know".into(),
            )
        })?;
        Ok(parse(Path::new(super::COMMAND_SOURCE), &text))
    }

    /// Fails if the key, its certificate or its authority is revoked.
    pub(crate) fn check_revocation(
        &self,
        host: &str,
        offered: &OfferedKey,
    ) -> Result<(), RemoteError> {
        self.revocation_files.iter().try_for_each(|path| {
            let file = path.display();
            match is_revoked(path, offered) {
                Ok(false) => Ok(()),
                Ok(true) => Err(host_key_error(
                    format!("the key of {host} is REVOKED ({file}): {}", offered.fingerprint()),
                    "do not connect; ask the host's administrator for its new key".to_owned(),
                )),
                Err(error) => Err(host_key_error(
                    format!("cannot check the key of {host}: RevokedHostKeys {file}: {error}"),
                    "the file must hold public keys, or a list made by `ssh-keygen -k`".to_owned(),
                )),
            }
        })
    }
}

impl KnownHostsCommand {
    fn run(&self, name: &str, offered: Option<&OfferedKey>) -> io::Result<String> {
        let line = offered.map(OfferedKey::line).transpose()?;
        let field = |index| line.as_deref().and_then(|line| line.split(' ').nth(index));
        let value = |token| match token {
            'H' => Some(name.to_owned()),
            'I' => Some(if offered.is_some() { "HOSTNAME" } else { "ORDER" }.to_owned()),
            'f' => Some(offered.map_or_else(|| "NONE".to_owned(), OfferedKey::fingerprint)),
            't' => Some(field(0).unwrap_or("NONE").to_owned()),
            'K' => Some(field(1).unwrap_or("NONE").to_owned()),
            _ => self.tokens.get(&token).cloned(),
        };
        // The server chooses the name of its key's type.
        if !field(0).is_none_or(crate::config::command::is_plain_text) {
            return Err(io::Error::other("the type of the offered key is invalid"));
        }
        let mut command = Command::new(&self.program);
        for argument in &self.arguments {
            command.arg(expand(argument, value).map_err(io::Error::other)?);
        }
        let output = command.output()?;
        if !output.status.success() {
            return Err(failure(&output));
        }
        Ok(String::from_utf8_lossy_owned(output.stdout))
    }
}

fn is_revoked(path: &Path, offered: &OfferedKey) -> io::Result<bool> {
    let bytes = std::fs::read(path)?;
    if bytes.starts_with(KRL_MAGIC) {
        return is_in_krl(path, offered)
            .map_err(|error| io::Error::other(format!("ssh-keygen: {error}")));
    }
    let authority = offered.certificate.as_ref().map(Certificate::signature_key);
    for (number, line) in (1..).zip(String::from_utf8_lossy(&bytes).lines()) {
        let line = line.split_whitespace().take(2).collect::<Vec<_>>().join(" ");
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let revoked = Certificate::from_openssh(&line)
            .map(|certificate| certificate.public_key().clone())
            .or_else(|_| PublicKey::from_openssh(&line).map(|key| key.key_data().clone()))
            .map_err(|_| io::Error::other(format!("line {number} is not a public key")))?;
        if revoked == *offered.key.key_data() || Some(&revoked) == authority {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_in_krl(path: &Path, offered: &OfferedKey) -> io::Result<bool> {
    let mut child = Command::new("ssh-keygen")
        .args(["-Q", "-f"])
        .args([path, Path::new("/dev/stdin")])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // Without the key, the program fails and says why.
        let _ = writeln!(input, "{}", offered.line()?);
    }
    let output = child.wait_with_output()?;
    match output.status.code() {
        Some(0) => Ok(false),
        Some(1) => Ok(true),
        _ => Err(failure(&output)),
    }
}

fn failure(output: &std::process::Output) -> io::Error {
    let errors = String::from_utf8_lossy(&output.stderr);
    io::Error::other(sanitize(&format!("{}\n{errors}", output.status)))
}
