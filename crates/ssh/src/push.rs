//! Pushes the executor using two small POSIX shell scripts. The first looks for the right executor
//! and execs it. The second reads the executor from standard input, verifies it and moves it into
//! place.
//!
//! The scripts are constant, and all variable data is passed as quoted arguments. They contain no
//! line breaks, single quotes or exclamation marks, so that non-POSIX login shells (csh, fish) pass
//! them on unchanged.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::shell::{Distance, Shell};
use crate::RemoteError;
use crate::binaries::HostPlatform;
use crate::elf::HostLibc;
use crate::escalation::{LaunchMode, LaunchToken};
use crate::executor::Executor;
use crate::pipe::wait_until_closed;

/// The size of one write, which is a few SSH packets.
const CHUNK_BYTES: usize = 128 * 1024;

/// The largest binary to send uncompressed over a LAN, where sending it is faster than
/// decompressing it. Larger binaries are compressed, because all hosts share the control node's
/// link.
const LAN_RAW_BYTES_MAX: usize = 20 * 1024 * 1024;

/// The timeout for writing one chunk. Keep-alives detect a dead link sooner.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(120);

/// The wait for a confirmation after which the rest of an upload is sent without any.
const PACING_TIMEOUT: Duration = Duration::from_millis(200);

/// The time that the host gets to verify the upload and move it into place.
const FINISH_TIMEOUT: Duration = Duration::from_secs(120);

/// Shell functions shared by the scripts. `sum` prints the SHA-256 of its input, preferring openssl
/// because older coreutils do not use the CPU's SHA instructions. `mark` prints the stamp by which
/// a verified `$f` is recognized later (docs/guide/ssh.md, "The executor"): the boot ID and the
/// file's metadata, which changes on any write. It prints nothing unless both are available. `note`
/// writes the stamp to `$f.ok`. The first argument of each script is `ansible_remote_tmp`, which becomes
/// `$r` and is dropped.
macro_rules! functions {
    () => {
        "\
r=$1; shift; case $r in \"~\"|\"~/\"*) r=$HOME${r#?};; esac; \
sum() { openssl dgst -sha256 -r 2>/dev/null || sha256sum 2>/dev/null || shasum -a 256; }; \
mark() { b=; { read -r b < /proc/sys/kernel/random/boot_id; } 2>/dev/null; \
v=$(stat -c \"%d %i %s %u %a %Y %Z %y %z\" \"$f\" 2>/dev/null) && [ \"$b\" ] && [ \"$v\" ] && \
printf \"%s %s\\n\" \"$b\" \"$v\"; }; \
note() { ( umask 077; mark > \"$f.ok\" ) || rm -f \"$f.ok\"; } 2>/dev/null; "
    };
}

/// The script that finds and execs the executor. `$1` is the hash, `$2` the hash prefix that names
/// the file, and `$3` the nonce. The remaining arguments are the command that starts the executor,
/// with `EXECUTOR` standing in for its path. If the login user is already `$4`, the arguments up to
/// `--` are dropped. Other users except root cannot enter the cache directory, so `share` points
/// `$f` at a copy that anyone can execute but only its owner can read or modify. The executor
/// inherits the login's umask.
const PROBE: &str = concat!(
    functions!(),
    "\
s=$1; k=$2; n=$3; u=$4; shift 4; \
if [ \"$u\" ] && [ \"$u\" = \"$(id -un)\" ]; then \
while [ \"$1\" ] && [ \"$1\" != -- ]; do shift; done; shift; u=; fi; \
share() { for p in /var/tmp /tmp /dev/shm ${r:+\"$r\"}; do p=$p/k3sup-rs-$(id -u)-shared; g=$p/k3sup-rs-$k; \
mkdir -m 711 \"$p\"; [ -L \"$p\" ] && continue; [ -d \"$p\" ] && [ -O \"$p\" ] || continue; \
find \"$p\" -type f -mtime +30 -exec rm -f {} +; \
cmp -s \"$f\" \"$g\" || { cp \"$f\" \"$g.$n\" && chmod 711 \"$g.$n\" && mv -f \"$g.$n\" \"$g\"; } && \
[ -x \"$g\" ] && { f=$g; break; }; rm -f \"$g.$n\" \"$g\"; done; } 2>/dev/null; \
for d in \"${XDG_CACHE_HOME:-${HOME:-/nonexistent}/.cache}/k3sup-rs\" /var/tmp/ ${r:+\"$r/\"}; do \
case $d in */) d=${d}k3sup-rs-$(id -u);; esac; \
f=$d/k3sup-rs-$k; \
if [ -O \"$d\" ] && [ -f \"$f\" ] && [ -x \"$f\" ] && [ -O \"$f\" ]; then \
h=; [ -f \"$f.ok\" ] && [ -O \"$f.ok\" ] && read -r h < \"$f.ok\"; \
if [ -z \"$h\" ] || [ \"$h\" != \"$(mark)\" ]; then \
h=$(sum < \"$f\"); [ \"${h%% *}\" = \"$s\" ] || continue; note; fi; \
[ \"${u:-root}\" = root ] || share; \
i=$#; while [ $i -gt 0 ]; do a=$1; shift; [ \"$a\" = EXECUTOR ] && a=$f; set -- \"$@\" \"$a\"; \
i=$((i-1)); done; exec \"$@\"; fi; done; \
z=raw; command -v gzip >/dev/null 2>&1 && z=gzip; \
l=$(getconf GNU_LIBC_VERSION 2>/dev/null | tr \" \" -); \
[ \"$l\" ] || { set -- /lib/ld-musl-*; [ -e \"$1\" ] && l=musl; }; \
b=; { read -r b < /proc/sys/kernel/random/boot_id; } 2>/dev/null; \
printf \"k3sup-rs %s push %s %s %s %s\\n\" \"$n\" \"$(uname -m)\" $z \"${l:--}\" \"${b:--}\""
);

/// The script that receives the executor. `$1` is the hash, `$2` its prefix, `$3` the nonce and
/// `$4` either `gzip` or `raw`. Prints `k3sup-rs NONCE ready` when it starts reading, followed by
/// `… pushed` or `… failed WHY`. Directories that do not allow execution are skipped. A copy
/// that a concurrent run has installed stays, because its executor locks and copies that file.
const RECEIVE: &str = concat!(
    functions!(),
    "\
s=$1; k=$2; n=$3; z=$4; o=; t=; umask 077; \
say() { printf \"k3sup-rs %s %s\\n\" \"$n\" \"$1\"; }; \
fail() { set -- $(df -Pk \"$o\" 2>/dev/null | tail -n 1); \
if [ \"${4:-1024}\" -lt 1024 ] 2>/dev/null; then say \"failed space\"; else say \"failed write\"; fi; exit 1; }; \
trap \"[ -z \\\"\\$t\\\" ] || rm -f \\\"\\$t\\\"\" 0; trap \"exit 1\" 1 2 13 15; \
for d in \"${XDG_CACHE_HOME:-${HOME:-/nonexistent}/.cache}/k3sup-rs\" \
\"/var/tmp/k3sup-rs-$(id -u)\" ${r:+\"$r/k3sup-rs-$(id -u)\"}; do \
[ -L \"$d\" ] && continue; mkdir -p \"$d\" 2>/dev/null; \
[ -d \"$d\" ] && [ -O \"$d\" ] && chmod 700 \"$d\" 2>/dev/null || continue; \
t=$d/.k3sup-rs-$n.part; \
printf \"#\\041/bin/sh\\nexit 0\\n\" 2>/dev/null > \"$t\" && chmod 700 \"$t\" && \"$t\" 2>/dev/null && \
{ o=$d; break; }; rm -f \"$t\"; t=; done; \
if [ -z \"$o\" ]; then say \"failed place\"; exit 1; fi; \
find \"$o\" -maxdepth 1 -name \".k3sup-rs-*.part\" -mmin +60 -exec rm -f {} + 2>/dev/null; \
find \"$o\" -maxdepth 1 -name \"k3sup-rs-*\" -mtime +30 -exec rm -f {} + 2>/dev/null; \
say ready; if [ $z = gzip ]; then gzip -dc > \"$t\"; else cat > \"$t\"; fi || fail; \
h=$(sum < \"$t\"); \
if [ \"${h%% *}\" != \"$s\" ]; then say \"failed hash\"; exit 1; fi; \
f=$o/k3sup-rs-$k; \
if ln \"$t\" \"$f\" 2>/dev/null || { [ -x \"$f\" ] && [ -O \"$f\" ] && cmp -s \"$t\" \"$f\"; }; \
then rm -f \"$t\"; else mv -f \"$t\" \"$f\"; fi || fail; \
t=; note; say pushed"
);

/// The script that stamps the file `$1` as verified.
const STAMP: &str = concat!(functions!(), "f=$1; note");

/// The number of hash digits in the file name.
const NAME_DIGITS: usize = 16;

/// The properties that a host reports when it needs the executor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PushRequest {
    /// `uname -m`.
    machine: String,
    library: HostLibc,
    /// Whether the host can decompress gzip.
    gzip: bool,
    /// The boot ID of the host's kernel.
    boot_id: String,
}

impl PushRequest {
    /// Parses `push MACHINE gzip|raw LIBRARY BOOT`.
    pub(super) fn parse(response: &str) -> Option<Self> {
        let words: Vec<&str> = response.split(' ').collect();
        let ["push", machine, packing, library, boot] = words.as_slice() else { return None };
        let is_valid = machine.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c));
        let (machine, boot) = ((*machine).to_owned(), (*boot).to_owned());
        let (library, gzip) = (HostLibc::parse(library), *packing == "gzip");
        is_valid.then_some(Self { machine, library, gzip, boot_id: boot })
    }

    /// Returns whether the host is a container on the control node, in which case they share a
    /// kernel and its boot ID.
    fn is_local(&self) -> bool {
        let local_boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id");
        local_boot_id.is_ok_and(|local_boot_id| local_boot_id.trim_end() == self.boot_id)
    }

    /// Returns the platform that the executor must run on.
    pub(super) fn platform(&self) -> HostPlatform<'_> {
        HostPlatform { machine: &self.machine, libc: self.library }
    }
}

/// Returns the command line that execs the executor, or reports that the host lacks it.
pub(super) fn probe_command(mode: &LaunchMode, token: &LaunchToken, remote_tmp: &str) -> String {
    let user = mode.user().unwrap_or_default();
    let sha256 = token.sha256.as_deref().unwrap_or_default();
    let argv = mode.argv("EXECUTOR", token);
    let mut arguments = vec![remote_tmp, sha256, hash_prefix(sha256), &token.nonce, user];
    arguments.extend(argv.iter().map(String::as_str));
    script_command(PROBE, &arguments)
}

/// Returns the hash prefix that names the file.
fn hash_prefix(sha256: &str) -> &str {
    sha256.get(..NAME_DIGITS).unwrap_or(sha256)
}

/// Formats a script and its arguments as one command line for a login shell.
fn script_command(text: &str, arguments: &[&str]) -> String {
    let mut line = format!("exec /bin/sh -c '{text}' k3sup-rs");
    for argument in arguments {
        line.push(' ');
        line.push_str(&quoted(argument));
    }
    line
}

/// Quotes a word for any shell.
fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', "'\\''"))
}

/// Copies the executor into the cache of a `home` on the control node. A lab's first run would
/// otherwise spend most of its time encrypting and hashing it. If the copy fails, the executor is
/// pushed as usual.
pub(super) async fn copy_to_local_cache(
    executor: &Executor,
    home: &Path,
) -> Result<(), RemoteError> {
    let cache = home.join(".cache/k3sup-rs");
    let path = cache.join(format!("k3sup-rs-{}", hash_prefix(executor.sha256().await?)));
    if path.exists() || k3sup_rs_executor::files::make_private_directory(&cache).is_err() {
        return Ok(());
    }
    // Remove the leftovers of killed runs. A run that is copying right now falls back to pushing.
    for leftover in std::fs::read_dir(&cache).into_iter().flatten().flatten() {
        if leftover.file_name().to_string_lossy().starts_with(".k3sup-rs-copy-") {
            let _ = std::fs::remove_file(leftover.path());
        }
    }
    let part = cache.join(format!(".k3sup-rs-copy-{:x}.part", rand::random::<u64>()));
    let copied = tokio::fs::copy(executor.path(), &part).await;
    if copied.and_then(|_| std::fs::rename(&part, &path)).is_err() {
        let _ = std::fs::remove_file(part);
        return Ok(());
    }
    // Without the stamp, the host just hashes the file.
    let _ = tokio::process::Command::new("/bin/sh")
        .args(["-c", STAMP, "sh", ""])
        .arg(path)
        .output()
        .await;
    Ok(())
}

/// Uploads the executor and waits until the host has verified it. The upload runs without a
/// terminal (the `false` passed to `Shell::run`). `progress` receives the bytes sent and the total.
pub(super) async fn push(
    shell: &Shell,
    executor: &Executor,
    request: &PushRequest,
    remote_tmp: &str,
    progress: &(dyn Fn(u64, u64) + Sync),
) -> Result<(), RemoteError> {
    let loaded = executor.load().await?;
    let distance = shell.measure_distance().await;
    let is_cheap = match distance {
        Distance::Local => true,
        Distance::Lan => loaded.bytes.len() <= LAN_RAW_BYTES_MAX,
        Distance::Far => false,
    };
    let packed = request.gzip && !is_cheap && !request.is_local();
    let bytes = if packed { executor.compressed().await? } else { loaded.bytes.clone() };
    let nonce = format!("{:032x}", rand::random::<u128>());
    let packing = if packed { "gzip" } else { "raw" };
    let arguments = [remote_tmp, &loaded.sha256, hash_prefix(&loaded.sha256), &nonce, packing];
    let mut pipe = shell.run(&script_command(RECEIVE, &arguments), false).await?;
    shell.prepare_next_command();
    let closed = wait_until_closed(pipe.stderr.clone());
    let mark = format!("k3sup-rs {nonce} ");
    let mut received = Vec::new();
    let sending = async {
        let ready = wait_until_ready(&mut pipe.output, &mark, &mut received);
        let transfer = send(shell, distance, &mut pipe.input, &bytes, progress);
        // On a long link, TCP's slow start keeps the queue short, and waiting costs a round trip.
        if distance == Distance::Far {
            return tokio::try_join!(ready, transfer).map(drop);
        }
        ready.await?;
        transfer.await
    };
    let sent = tokio::select! {
        biased;
        sent = sending => sent,
        () = closed => Err(std::io::ErrorKind::ConnectionReset.into()),
    };
    // A local process sees EOF only when its pipe is closed.
    pipe.input = Box::new(tokio::io::sink());
    // Read the response even if sending failed, because it contains the reason.
    let limit = if sent.is_ok() { FINISH_TIMEOUT } else { Duration::from_secs(5) };
    let read_result =
        timeout(limit, (&mut pipe.output).take(64 * 1024).read_to_end(&mut received)).await;
    let received = String::from_utf8_lossy_owned(received);
    let response =
        received.lines().find_map(|line| line.find(&mark).and_then(|offset| line.get(offset..)));
    let response = response.and_then(|line| line.strip_prefix(&mark));
    if response == Some("pushed") {
        return Ok(());
    }
    let _ = timeout(
        Duration::from_millis(200),
        pipe.stderr.wait_for(|received| received.status.is_some()),
    )
    .await;
    let errors = pipe.stderr.borrow().text();
    Err(match (response, sent, read_result) {
        (Some(response), ..) => push_failure(response, &errors),
        (None, Err(error), _) => connection_lost_error(&error.to_string(), &errors),
        (None, Ok(()), Err(_)) => {
            connection_lost_error("the host did not confirm the upload", &errors)
        }
        (None, Ok(()), Ok(_)) => connection_lost_error("the connection ended", &errors),
    })
}

/// Waits until the script is ready to read, leaving any other output in `received`. Sending earlier
/// is slow, because OpenSSH copies its whole buffer for each packet that it has to queue.
async fn wait_until_ready(
    output: &mut (impl tokio::io::AsyncRead + Unpin),
    mark: &str,
    received: &mut Vec<u8>,
) -> std::io::Result<()> {
    let ready = format!("{mark}ready\n");
    let mut output = output.take(64 * 1024);
    while !received.ends_with(ready.as_bytes()) {
        received.push(timeout(FINISH_TIMEOUT, output.read_u8()).await??);
    }
    received.clear();
    Ok(())
}

/// Sends `bytes`. A nearby SSH server has to confirm each chunk, because it would otherwise receive
/// faster than it writes, and spend most of the upload on growing its buffer.
async fn send(
    shell: &Shell,
    distance: Distance,
    input: &mut (dyn tokio::io::AsyncWrite + Send + Unpin),
    bytes: &Bytes,
    progress: &(dyn Fn(u64, u64) + Sync),
) -> std::io::Result<()> {
    let total = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
    let mut sent = 0_u64;
    let mut is_paced = distance == Distance::Lan;
    progress(0, total);
    for chunk in bytes.chunks(CHUNK_BYTES) {
        timeout(CHUNK_TIMEOUT, input.write_all(chunk))
            .await
            .map_err(|_| std::io::Error::from(std::io::ErrorKind::TimedOut))??;
        sent += u64::try_from(chunk.len()).unwrap_or(0);
        progress(sent, total);
        is_paced = is_paced && timeout(PACING_TIMEOUT, shell.wait_for_server()).await.is_ok();
    }
    input.flush().await?;
    input.shutdown().await
}

fn connection_lost_error(reason: &str, errors: &str) -> RemoteError {
    let errors = if errors.is_empty() { String::new() } else { format!(": {errors}") };
    RemoteError::Unreachable {
        message: format!("lost the connection while pushing the executor: {reason}{errors}"),
        hint: Some("no partial state is left on the host; run again".to_owned()),
    }
}

fn push_failure(response: &str, errors: &str) -> RemoteError {
    let errors = if errors.is_empty() { String::new() } else { format!(": {errors}") };
    let (reason, hint) = match response {
        "failed place" => (
            "neither ~/.cache nor /var/tmp can hold executable files",
            "set `ansible_remote_tmp` to a directory that is writable, has free space and inodes, and is not mounted noexec",
        ),
        "failed hash" => (
            "the received file does not match its checksum",
            "run again; if the error persists, check the host's disk and memory",
        ),
        "failed space" => (
            "the host's disk is full",
            "free up space in the login user's ~/.cache, or in /var/tmp; then run the command again",
        ),
        _ => (
            "the host could not write the file",
            "correct the cause that the host reports, such as a quota or a failing disk; then run the command again",
        ),
    };
    RemoteError::Executor {
        message: format!("cannot push the executor: {reason}{errors}"),
        hint: Some(hint.to_owned()),
    }
}

#[cfg(test)]
mod tests;
