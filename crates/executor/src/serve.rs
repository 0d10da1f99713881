//! The executor's main loop: reads a request, executes its instructions and writes the response.

use std::iter::Peekable;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use k3sup_rs_protocol::error::HostResult;
use k3sup_rs_protocol::{
    Change, ChangeResult, HostError, HostErrorKind, PROTOCOL_VERSION, Read, ReadResult, Request,
    Response,
};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::frame::FrameError;
use crate::lock::LockGuard;
use crate::measure::{ProbeListeners, measure};
use crate::services::ServiceManager;
use crate::{NodeAdmin, busy, commands, facts, files, frame, http, packages, ports, umask, users};

/// The maximum number of reads in one request that run concurrently.
const READS_AT_ONCE: usize = 16;

/// The host that the executor runs on. `lab_root` is the root directory of a host simulated by
/// `k3sup-rs lab`, and is `None` on a real host.
#[derive(Clone, Debug)]
pub struct Host {
    pub(crate) lab_root: Option<PathBuf>,
    pub(crate) manager: ServiceManager,
    pub(crate) sha256: Option<String>,
    pub(crate) hashes: files::HashCache,
    /// The temporary listeners for connectivity probes.
    pub(crate) listeners: ProbeListeners,
}

impl Host {
    /// Returns the last `lines` lines of the log of the service `name`.
    pub async fn service_log(&self, name: &str, lines: u32) -> HostResult<String> {
        self.manager.log(name, lines).await
    }

    /// Detects the local machine, or the lab host that [`crate::lab::ROOT_VARIABLE`] names.
    /// `sha256` is the hex-encoded hash of the executor's binary, if the caller has just verified
    /// it. Otherwise the hash is computed on demand.
    pub fn detect(sha256: Option<String>) -> Self {
        let lab_root = std::env::var_os(crate::lab::ROOT_VARIABLE).map(PathBuf::from);
        let manager = ServiceManager::detect(lab_root.as_deref());
        let hashes = sha256.as_deref().map_or_default(files::HashCache::for_executor);
        Self { manager, lab_root, sha256, hashes, listeners: ProbeListeners::default() }
    }

    /// Returns the directory of the lab host, if this is one.
    pub fn lab_root(&self) -> Option<&Path> {
        self.lab_root.as_deref()
    }

    async fn read(&self, node: &dyn NodeAdmin, read: Read) -> HostResult<ReadResult> {
        match read {
            Read::Facts => facts::read(self).await.map(|facts| ReadResult::Facts(Box::new(facts))),
            Read::Path { path, follow, hash } => {
                let hashes = hash.then(|| self.hashes.clone());
                let facts =
                    blocking(move || files::stat_with_cache(&path, follow, hashes.as_ref()));
                facts.await.map(ReadResult::Path)
            }
            Read::File { path, bytes_max } => {
                blocking(move || files::read_file(&path, bytes_max)).await.map(ReadResult::File)
            }
            Read::FilePart { path, offset, bytes_max } => {
                blocking(move || files::part(&path, offset, bytes_max)).await.map(ReadResult::File)
            }
            Read::FileTail { path, bytes_max } => {
                blocking(move || files::tail(&path, bytes_max)).await.map(ReadResult::FileTail)
            }
            Read::Log(query) => self.manager.log_page(*query).await.map(ReadResult::Log),
            Read::LoginUmask => Ok(ReadResult::Umask(umask::login())),
            Read::Directory { path } => {
                blocking(move || files::list_names(&path)).await.map(ReadResult::Names)
            }
            Read::Space { path } => blocking(move || files::free_space(&path)).await,
            Read::Command(spec) => commands::run(&spec).await.map(ReadResult::Output),
            Read::Service { name } => self.manager.facts(&name).await.map(ReadResult::Service),
            Read::ServiceLog { name, lines } => {
                self.manager.log(&name, lines).await.map(ReadResult::Text)
            }
            Read::Packages { names } => {
                packages::read(self, &names).await.map(ReadResult::Packages)
            }
            Read::User { name } => users::user(&name).await.map(ReadResult::User),
            Read::TcpProbe { host, port, timeout_ms } => {
                Ok(ReadResult::Reachable(ports::is_reachable(&host, port, timeout_ms).await))
            }
            Read::Idle { timeout_ms } => {
                let limit = Duration::from_millis(timeout_ms);
                blocking(move || Ok(busy::wait_until_idle(limit))).await.map(ReadResult::Idle)
            }
            Read::Listener { address, port } => {
                blocking(move || ports::listener_after_exits(&address, port))
                    .await
                    .map(ReadResult::Listener)
            }
            Read::Disk { .. }
            | Read::Cluster { .. }
            | Read::Ready { .. }
            | Read::K3sDisk { .. }
            | Read::K3sCluster { .. }
            | Read::K3sReady { .. }
            | Read::Snapshot { .. }
            | Read::Snapshots { .. }
            | Read::LogEnd { .. }
            | Read::K3sLogEnd { .. }
            | Read::K3sStoreHash { .. }
            | Read::StoreHash { .. }
            | Read::K3sTokenHash { .. }
            | Read::K3sPeerUrl { .. }
            | Read::CredentialFiles { .. }
            | Read::StoredSecrets(_)
            | Read::Kubernetes { .. }
            | Read::StorePage { .. } => node.read(read).await,
            Read::Measure(what) => measure(what, self, node).await.map(ReadResult::Measured),
            Read::Glob { pattern } => blocking(move || files::glob(&pattern))
                .await
                .map(|paths| ReadResult::Names(Some(paths))),
            Read::Tree { path, depth, follow, hash } => {
                let hashes = hash.then(|| self.hashes.clone());
                blocking(move || files::tree(&path, depth, follow, hashes.as_ref()))
                    .await
                    .map(ReadResult::Tree)
            }
            Read::Digest { path, algorithm } => {
                blocking(move || files::digest(&path, &algorithm)).await.map(ReadResult::Text)
            }
            Read::Details { path, follow } => {
                blocking(move || files::details(&path, follow)).await.map(ReadResult::Details)
            }
            Read::Http(request) => http::send(&request).await.map(ReadResult::Http),
            Read::TcpText { host, port, timeout_ms } => {
                let limit = Duration::from_millis(timeout_ms);
                Ok(ReadResult::File(http::greeting(&host, port, limit).await))
            }
        }
    }

    /// Returns the results of `changes` up to the first that fails.
    async fn change_all(
        &self,
        node: &dyn NodeAdmin,
        changes: Vec<Change>,
        state: &mut ExecutorState,
    ) -> Vec<HostResult<ChangeResult>> {
        let (mut changes, mut results) = (changes.into_iter().peekable(), Vec::new());
        while changes.peek().is_some() && results.last().is_none_or(Result::is_ok) {
            let written = self.write_files(node, &mut changes, state).await;
            if written.is_empty()
                && let Some(change) = changes.next()
            {
                results.push(self.change(node, change, state).await);
            }
            results.extend(written);
        }
        results
    }

    /// Applies those of the next `changes` that can share their flushes, and returns their results.
    async fn write_files(
        &self,
        node: &dyn NodeAdmin,
        changes: &mut Peekable<impl Iterator<Item = Change>>,
        state: &mut ExecutorState,
    ) -> Vec<HostResult<ChangeResult>> {
        // The result of a file is known only after the commit.
        let (mut batch, mut results) = (files::FileBatch::default(), Vec::new());
        while !matches!(results.last(), Some(Some(Err(_)))) {
            if let Some(change) = changes.next_if(|change| batch.accepts(change)) {
                let added = async {
                    state.lock.check()?;
                    batch.add(change, &mut None, &self.hashes, &mut state.expected).await
                };
                results.push(added.await.err().map(Err));
            } else if let Some(change) = changes.next_if(|change| batch.may_precede_commit(change))
            {
                results.push(Some(self.change(node, change, state).await));
            } else {
                break;
            }
        }
        let mut committed = batch.commit(&self.hashes).await.into_iter();
        let mut results: Vec<_> =
            results.into_iter().map_while(|result| result.or_else(|| committed.next())).collect();
        results.truncate(
            results.iter().position(Result::is_err).map_or(usize::MAX, |index| index + 1),
        );
        results
    }

    async fn change(
        &self,
        node: &dyn NodeAdmin,
        change: Change,
        state: &mut ExecutorState,
    ) -> HostResult<ChangeResult> {
        let lock = &mut state.lock;
        match change {
            Change::Lock { path, holder, ttl_ms, steal } => {
                return lock.acquire(&path, holder, ttl_ms, steal).map(|()| ChangeResult::Ok);
            }
            Change::Unlock { path, id } => {
                return lock.release(&path, &id).map(|()| ChangeResult::Ok);
            }
            _ => lock.check()?,
        }
        if let Change::Require(conditions) = &change {
            state.expected = files::ExpectedFile::all_in(conditions);
            for (read, expected) in &conditions.reads {
                let result = Box::pin(self.read(node, read.clone())).await;
                if result.ok().and_then(|it| it.fingerprint()) != Some(*expected) {
                    return Err(HostError::conflict("the host"));
                }
            }
            state.uses_login_umask = conditions.uses_login_umask;
            return Ok(ChangeResult::Ok);
        }
        let runs_program = matches!(change, Change::Run(_));
        let _umask = (runs_program && state.uses_login_umask).then(umask::LoginUmask::set);
        self.apply(node, change, state).await
    }

    async fn apply(
        &self,
        node: &dyn NodeAdmin,
        change: Change,
        state: &mut ExecutorState,
    ) -> HostResult<ChangeResult> {
        match change {
            Change::PutFile { .. } | Change::PutFileOrOverwrite(_) => {
                return files::put_edit(
                    change,
                    &mut state.upload,
                    &self.hashes,
                    &mut state.expected,
                )
                .await;
            }
            Change::Inspect { path } => return blocking(move || Ok(files::report(&path))).await,
            Change::MakeDirectory { path, mode, owner, group } => {
                let owner = files::Owner::resolve(owner.as_deref(), group.as_deref()).await?;
                blocking(move || files::make_directory(&path, mode, owner)).await?;
            }
            Change::Link { path, target } => {
                blocking(move || files::link(&path, &target)).await?;
            }
            Change::SetAttributes { path, mode, owner, group } => {
                let owner = files::Owner::resolve(owner.as_deref(), group.as_deref()).await?;
                blocking(move || files::set_attributes(&path, mode, owner)).await?;
            }
            Change::Remove { path } => {
                state.expected.remove(&path);
                blocking(move || files::remove(&path)).await?;
            }
            Change::RemoveEmptyDirectory { path } => {
                blocking(move || files::remove_empty_directory(&path)).await?;
            }
            Change::Move { from, to } => blocking(move || files::rename(&from, &to)).await?,
            Change::Run(spec) => return commands::apply_run(&spec).await.map(ChangeResult::Output),
            Change::Http(request) => return http::send(&request).await.map(ChangeResult::Http),
            Change::HardLink { path, target } => {
                blocking(move || files::hard_link(&path, &target)).await?;
            }
            Change::SetTimes { path, accessed, modified } => {
                blocking(move || files::set_times(&path, accessed, modified)).await?;
            }
            Change::Service { name, action, timeout_ms } => {
                node.before_service_action(&name, action);
                self.manager.apply_action(&name, action, timeout_ms).await?;
            }
            Change::ReloadUnits => self.manager.reload().await?,
            Change::Packages { names, action, update_cache } => {
                packages::change(self, &names, action, update_cache).await?;
            }
            Change::UnpackSnapshot { .. }
            | Change::BumpSnapshot { .. }
            | Change::RemoveMember { .. }
            | Change::RemoveK3sMember { .. }
            | Change::HandOver { .. }
            | Change::ForgetNode { .. }
            | Change::HandOverK3s { .. }
            | Change::RotateK3sToken { .. }
            | Change::SetK3sPeerUrl { .. }
            | Change::Kubernetes { .. }
            | Change::MakeK3sAuthorities { .. }
            | Change::MaintainStore { .. }
            | Change::SaveK3sSnapshot { .. }
            | Change::DeleteK3sSnapshot { .. } => return node.change(self, change).await,
            Change::Lock { .. } | Change::Unlock { .. } | Change::Require(_) => {
                return Err(HostError::other(
                    "this instruction is about the session, not the host",
                ));
            }
        }
        Ok(ChangeResult::Ok)
    }

    async fn handle_request<R>(
        &self,
        node: &dyn NodeAdmin,
        request: Request,
        input: &mut R,
        state: &mut ExecutorState,
    ) -> Response
    where
        R: AsyncRead + Unpin,
    {
        match request {
            Request::Hello { .. } => Response::Welcome {
                protocol: PROTOCOL_VERSION,
                version: k3sup_rs_core::version::current_version().to_owned(),
            },
            Request::Read(reads) => {
                let answers = stream::iter(reads).map(|read| self.read(node, read));
                Response::Read(answers.buffered(READS_AT_ONCE).collect().await)
            }
            Request::Change(changes) => {
                let _busy = blocking(|| Ok(busy::mark_busy())).await;
                let results = self.change_all(node, changes, state).await;
                if results.last().is_some_and(Result::is_err) {
                    state.expected.clear();
                }
                Response::Changed(results)
            }
            Request::Part { path, offset, length } => {
                let _busy = blocking(|| Ok(busy::mark_busy())).await;
                let opened = match state.lock.check() {
                    Ok(()) => files::PartialFile::open_at(state.upload.take(), path, offset).await,
                    Err(error) => Err(error),
                };
                let received = files::receive(opened, input, length).await;
                Response::Changed(vec![received.map(|partial| {
                    state.upload = Some(partial);
                    ChangeResult::Ok
                })])
            }
        }
    }
}

/// The state that an executor keeps between requests.
#[derive(Default)]
struct ExecutorState {
    lock: LockGuard,
    expected: files::ExpectedFiles,
    uses_login_umask: bool,
    /// The large file that is being uploaded.
    upload: Option<files::PartialFile>,
}

/// Handles requests in order until `input` ends.
///
/// # Errors
/// Returns an error if the stream fails or carries an invalid message. A caller with a different
/// protocol version is sent our version, and then the session ends.
pub async fn serve<R, W>(
    host: &Host,
    node: &dyn NodeAdmin,
    mut input: R,
    mut output: W,
) -> std::io::Result<()>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let mut state = ExecutorState::default();
    let mut greeted = false;
    while let Some(request) = frame::read(&mut input).await.map_err(into_io_error)? {
        let is_compatible = match &request {
            Request::Hello { protocol } => *protocol == PROTOCOL_VERSION,
            Request::Read(_) | Request::Change(_) | Request::Part { .. } => greeted,
        };
        if !is_compatible && greeted {
            return Err(std::io::Error::other("the protocol version changed during the session"));
        }
        greeted = is_compatible;
        let response = if is_compatible {
            host.handle_request(node, request, &mut input, &mut state).await
        } else {
            let hello = Request::Hello { protocol: PROTOCOL_VERSION };
            host.handle_request(node, hello, &mut input, &mut state).await
        };
        let body = match frame::encode(&response) {
            Ok(body) => body,
            Err(FrameError::TooLong(length)) => {
                frame::encode(&truncated_response(&response, length)).map_err(into_io_error)?
            }
            Err(error) => return Err(into_io_error(error)),
        };
        frame::write(&mut output, &body).await.map_err(into_io_error)?;
        if !is_compatible {
            return Ok(());
        }
    }
    Ok(())
}

fn into_io_error(error: FrameError) -> std::io::Error {
    match error {
        FrameError::Io(error) => error,
        other => std::io::Error::other(other),
    }
}

/// Builds a replacement, with the same number of results, for a response that exceeds the frame
/// limit. Changes have still been applied, and only their output is lost.
fn truncated_response(response: &Response, length: usize) -> Response {
    let error = || {
        let message =
            format!("the executor's results total {length} bytes, more than fits in one message");
        HostError::new(HostErrorKind::TooLarge, message).hint("request less data at a time")
    };
    match response {
        Response::Read(results) => Response::Read(results.iter().map(|_| Err(error())).collect()),
        Response::Changed(results) => {
            let strip_output = |result: &Result<ChangeResult, HostError>| match result {
                Ok(ChangeResult::Output(output)) => {
                    let (stdout, stderr) = Default::default();
                    let output = output.clone();
                    Ok(ChangeResult::Output(k3sup_rs_protocol::Output {
                        stdout,
                        stderr,
                        truncated: true,
                        ..output
                    }))
                }
                other => other.clone(),
            };
            Response::Changed(results.iter().map(strip_output).collect())
        }
        Response::Welcome { .. } => response.clone(),
    }
}

/// Runs blocking work on the blocking thread pool.
pub async fn blocking<T: Send + 'static>(
    task: impl FnOnce() -> HostResult<T> + Send + 'static,
) -> HostResult<T> {
    tokio::task::spawn_blocking(task)
        .await
        .unwrap_or_else(|error| Err(HostError::other(format!("the executor failed: {error}"))))
}

#[cfg(test)]
mod tests;
