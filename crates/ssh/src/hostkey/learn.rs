//! Records the key of a new host. The line is appended under a lock, so concurrent runs lose no
//! lines.

use std::fs::{DirBuilder, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use russh::keys::{HashAlg, PublicKey};
use rustix::fs::FlockOperation;

use super::super::RemoteError;
use super::records::{self, KnownHostsRecord, Marker};

/// Appends `name key` unless it is already present, hashing the name if `hashed` is set.
///
/// # Errors
/// Returns an error if the file cannot be written, or if another connection has just recorded a
/// different key for the same host, which means that one of the two did not reach that host.
pub(super) fn learn(
    path: &Path,
    name: &str,
    hashed: bool,
    key: &PublicKey,
) -> Result<(), RemoteError> {
    let conflicting = append(path, name, hashed, key).map_err(|error| RemoteError::HostKey {
        message: format!("cannot record the key of {name} in {}: {error}", path.display()),
        hint: Some(
            "make the file writable: a key that is not recorded cannot be checked".to_owned(),
        ),
    })?;
    let Some(conflicting) = conflicting else { return Ok(()) };
    let (recorded, offered) =
        (conflicting.key.fingerprint(HashAlg::Sha256), key.fingerprint(HashAlg::Sha256));
    Err(RemoteError::HostKey {
        message: format!(
            "{name} shows two different keys: another connection has just recorded {recorded} ({}:{}), \
             this one offers {offered}",
            path.display(),
            conflicting.line
        ),
        hint: Some(format!(
            "compare both with the host's real key; if the recorded one is wrong: \
                 ssh-keygen -R '{name}' -f '{}'",
            path.display()
        )),
    })
}

/// Appends the key, unless the file now has a different key for `name`, which is returned instead.
fn append(
    path: &Path,
    name: &str,
    hashed: bool,
    key: &PublicKey,
) -> io::Result<Option<KnownHostsRecord>> {
    if let Some(dir) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    }
    let mut file =
        OpenOptions::new().create(true).read(true).append(true).mode(0o600).open(path)?;
    rustix::fs::flock(&file, FlockOperation::LockExclusive)?;
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    // Another process may have recorded this key, or a different one, since the lookup.
    let records = records::parse(path, &text);
    if records.iter().any(|record| record.records_key(name, key)) {
        return Ok(None);
    }
    let is_for_host =
        |record: &KnownHostsRecord| record.marker == Marker::None && record.names(name);
    if let Some(conflicting) = records.into_iter().find(is_for_host) {
        return Ok(Some(conflicting));
    }
    let public = key.to_openssh().map_err(io::Error::other)?;
    // Drop the key's comment, which says nothing about the host.
    let public: Vec<&str> = public.splitn(3, ' ').take(2).collect();
    let name = if hashed { records::hashed(name, &rand::random()) } else { name.to_owned() };
    let line = format!("{name} {}", public.join(" "));
    let separator = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
    file.seek(SeekFrom::End(0))?;
    // Use a single write, so that a reader never sees a partial line.
    file.write_all(format!("{separator}{line}\n").as_bytes())?;
    // A busy disk would otherwise delay each new host by the syncs of all hosts before it.
    rustix::fs::flock(&file, FlockOperation::Unlock)?;
    file.sync_data()?;
    Ok(None)
}
