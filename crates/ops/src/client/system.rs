//! Requests about any host: its facts, files, commands, services and lock.

use bytes::Bytes;
use k3sup_rs_protocol::{
    Change, ChangeResult, CommandSpec, Facts, MeasureRequest, MeasureResult, Output, PathFacts,
    Read, ReadResult, Vitals,
};
use k3sup_rs_runner::OperationLock;

use super::{ClientError, ClientResult, ErrorCause, HostClient};

/// The size limit of the files that are read whole, such as tokens and configuration, in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The number of lines of a failed command's standard error that are reported.
const STDERR_LINES: usize = 5;

/// The state of the file system that holds a path.
pub(crate) struct DiskSpace {
    pub(crate) free_bytes: u64,
    /// The reason why the path is not writable.
    pub(crate) write_problem: Option<String>,
}

pub(super) fn file_read(path: String) -> Read {
    Read::File { path, bytes_max: FILE_BYTES_MAX }
}

impl HostClient<'_> {
    pub(crate) async fn facts(&mut self) -> ClientResult<Facts> {
        expect_reply!(self, self.read(Read::Facts).await?, ReadResult::Facts(facts) => *facts)
    }

    pub(crate) async fn vitals(&mut self) -> ClientResult<Vitals> {
        let reply = self.read(Read::Measure(MeasureRequest::Vitals)).await?;
        expect_reply!(self, reply, ReadResult::Measured(MeasureResult::Vitals(vitals)) => vitals)
    }

    /// Returns the metadata of `path`, following links.
    pub(crate) async fn stat(&mut self, path: String) -> ClientResult<Option<PathFacts>> {
        let reply = self.read(Read::Path { path, follow: true, hash: false }).await?;
        expect_reply!(self, reply, ReadResult::Path(facts) => facts)
    }

    /// Returns the target of the link at `path`, if there is one.
    pub(crate) async fn read_link(&mut self, path: String) -> ClientResult<Option<String>> {
        let reply = self.read(Read::Path { path, follow: false, hash: false }).await?;
        expect_reply!(self, reply, ReadResult::Path(facts) => facts.and_then(|it| it.target))
    }

    /// Returns the SHA-256 of a regular file, if it exists.
    pub(crate) async fn sha256(&mut self, path: String) -> ClientResult<Option<String>> {
        let reply = self.read(Read::Path { path, follow: true, hash: true }).await?;
        expect_reply!(self, reply, ReadResult::Path(facts) => facts.and_then(|it| it.sha256))
    }

    pub(crate) async fn exists(&mut self, path: String) -> ClientResult<bool> {
        Ok(self.stat(path).await?.is_some())
    }

    /// Returns the content of a small file, if it exists.
    pub(crate) async fn read_file(&mut self, path: String) -> ClientResult<Option<Bytes>> {
        expect_reply!(self, self.read(file_read(path)).await?, ReadResult::File(file) => file)
    }

    /// Like [`Self::read_file`], for several files in one round trip.
    pub(crate) async fn read_files(
        &mut self,
        paths: Vec<String>,
    ) -> ClientResult<Vec<Option<Bytes>>> {
        let replies = self.read_all(paths.into_iter().map(file_read).collect()).await?;
        let content = |reply| expect_reply!(self, reply, ReadResult::File(file) => file);
        replies.into_iter().map(content).collect()
    }

    /// Returns the text of a small file that must exist.
    pub(crate) async fn read_text(&mut self, path: String) -> ClientResult<String> {
        match self.read_file(path.clone()).await? {
            Some(content) => Ok(String::from_utf8_lossy(&content).into_owned()),
            None => Err(self.error(ErrorCause::MissingFile { path })),
        }
    }

    /// Returns a part of a file, which is empty past its end.
    pub(crate) async fn read_part(
        &mut self,
        path: String,
        offset: u64,
        bytes_max: u32,
    ) -> ClientResult<Option<Bytes>> {
        let reply = self.read(Read::FilePart { path, offset, bytes_max }).await?;
        expect_reply!(self, reply, ReadResult::File(part) => part)
    }

    /// Returns the end of a file, if it exists.
    pub(crate) async fn read_tail(
        &mut self,
        path: String,
        bytes_max: u32,
    ) -> ClientResult<Option<Bytes>> {
        let reply = self.read(Read::FileTail { path, bytes_max }).await?;
        expect_reply!(self, reply, ReadResult::FileTail(tail) => tail)
    }

    /// Returns the names in a directory. One that does not exist is empty.
    pub(crate) async fn list_dir(&mut self, path: String) -> ClientResult<Vec<String>> {
        let reply = self.read(Read::Directory { path }).await?;
        expect_reply!(self, reply, ReadResult::Names(names) => names.unwrap_or_default())
    }

    pub(crate) async fn glob(&mut self, pattern: String) -> ClientResult<Vec<String>> {
        let reply = self.read(Read::Glob { pattern }).await?;
        expect_reply!(self, reply, ReadResult::Names(Some(paths)) => paths)
    }

    pub(crate) async fn space(&mut self, path: String) -> ClientResult<DiskSpace> {
        let reply = self.read(Read::Space { path }).await?;
        expect_reply!(self, reply, ReadResult::Space { free_bytes, writable, .. } => {
            DiskSpace { free_bytes, write_problem: writable.err() }
        })
    }

    /// Returns the standard output of a command that changes nothing and must succeed.
    pub(crate) async fn command_output(&mut self, command: CommandSpec) -> ClientResult<Bytes> {
        let program = command.argv.first().cloned().unwrap_or_default();
        let reply = self.read(Read::Command(command)).await?;
        expect_reply!(self, reply, ReadResult::Output(output) => self.check_exit(program, output)?)
    }

    /// Runs a command that changes the host and must succeed.
    pub(crate) async fn run(&mut self, command: CommandSpec) -> ClientResult<()> {
        let program = command.argv.first().cloned().unwrap_or_default();
        let output = self.run_unchecked(command).await?;
        self.check_exit(program, output).map(drop)
    }

    /// Like [`Self::run`], but leaves the exit status to the caller.
    pub(crate) async fn run_unchecked(&mut self, command: CommandSpec) -> ClientResult<Output> {
        let reply = self.change_all(vec![Change::Run(command)]).await?;
        expect_reply!(self, reply, Some(ChangeResult::Output(output)) => output)
    }

    fn check_exit(&self, program: String, output: Output) -> ClientResult<Bytes> {
        if output.status == 0 {
            return Ok(output.stdout);
        }
        if output.timed_out {
            return Err(self.error(ErrorCause::CommandTimedOut { program }));
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        let mut lines: Vec<&str> = stderr.trim().lines().rev().take(STDERR_LINES).collect();
        lines.reverse();
        let (status, stderr) = (output.status, lines.join("\n"));
        Err(self.error(ErrorCause::Command { program, status, stderr }))
    }

    /// Returns whether a service runs, or is being started or restarted.
    pub(crate) async fn is_running(&mut self, service: &str) -> ClientResult<bool> {
        let reply = self.read(Read::Service { name: service.to_owned() }).await?;
        expect_reply!(self, reply, ReadResult::Service(state) => state.active || state.starting)
    }

    /// Waits until no executor changes the host, and returns whether that happened in time.
    pub(crate) async fn wait_until_idle(&mut self, timeout_ms: u64) -> ClientResult<bool> {
        let reply = self.read(Read::Idle { timeout_ms }).await?;
        expect_reply!(self, reply, ReadResult::Idle(is_idle) => is_idle)
    }

    /// Takes or renews the operation lock for the run `id`; with `steal`, even from another run.
    /// `root` is the directory that acts as `/` on a lab host, and empty on any other.
    pub(crate) async fn lock(
        &mut self,
        root: &str,
        id: &str,
        purpose: &str,
        steal: bool,
    ) -> ClientResult<()> {
        let holder = match self.read(OperationLock::read(root)).await {
            // The holder only serves to take over a dead run's lock; the host decides otherwise.
            Err(ClientError { cause: ErrorCause::Instruction(_), .. }) => None,
            reply => expect_reply!(self, reply?, ReadResult::File(holder) => holder)?,
        };
        self.apply(vec![OperationLock::take(root, id, purpose, holder.as_deref(), steal)]).await
    }
}
