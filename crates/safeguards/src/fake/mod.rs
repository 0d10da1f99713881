//! In-memory hosts for tests, with a small file system, services and a cluster that respond to the
//! executor's instructions. The control node can be made to crash after any number of changes.

#![allow(
    clippy::unnecessary_wraps,
    clippy::format_push_string,
    clippy::redundant_closure_for_method_calls,
    reason = "in a test fake, simplicity matters more than speed"
)]

mod application;
mod kubernetes;
mod node;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;

pub(super) use application::FakeApplication;
use bytes::Bytes;
use futures::future::BoxFuture;
use k3sup_rs_protocol::layout::{Distribution, Layout, Role};
use k3sup_rs_protocol::{
    ApiQuery, Change, ChangeResult, Facts, FileContent, HostError, HostErrorKind, HostHttpResponse,
    Inode, LogPage, Nic, Output, PackageAction, PackageFacts, PathFacts, PathKind, Read,
    ReadResult, ServiceAction, ServiceFacts, StorePage, StoredSecrets,
};
use k3sup_rs_runner::context::Connector;
use k3sup_rs_runner::hosts::fleet::FleetHost;
use k3sup_rs_ssh::{RemoteError, Session};
pub(super) use node::FakeDisk;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

/// Returns every fifth of the points at which a run can be interrupted, or all in a soak run.
pub(super) fn crash_points(all: impl Iterator<Item = u32>) -> impl Iterator<Item = u32> {
    all.step_by(if std::env::var_os("K3SUP_TEST_EXHAUSTIVE").is_some() { 1 } else { 5 })
}

/// All fake hosts and the clusters that their nodes form.
#[derive(Clone, Debug, Default)]
pub(super) struct FakeWorld {
    /// The distribution whose service runs a node.
    pub(super) distribution: Distribution,
    /// The hosts whose node was started, in order.
    pub(super) started: Vec<String>,
    /// The hosts whose sessions a run has given back.
    pub(super) returned_sessions: Vec<String>,
    /// The servers whose API server fails until their node is started.
    pub(super) broken_apis: Vec<String>,
    pub(super) application: Option<FakeApplication>,
    /// Whether the API has lists of volumes and claims, which are empty.
    pub(super) lists_volumes: bool,
    /// The responses of the API, each with a part of the paths that get it.
    pub(super) objects: Vec<(&'static str, serde_json::Value)>,
    /// The addresses that drop new connections.
    pub(super) blocked_addresses: Vec<String>,
    /// The number of readiness checks that the API servers of started nodes have yet to fail.
    pub(super) unready_replies: Arc<Mutex<u32>>,
    pub(super) hosts: BTreeMap<String, FakeHost>,
    /// The entry of `hosts` that a name in the inventory leads to, if it is not the one of that name.
    pub(super) machines: BTreeMap<String, String>,
    /// The members of each cluster, mapping member ID to node name.
    pub(super) clusters: BTreeMap<String, BTreeMap<String, String>>,
    /// The number of clusters that were created.
    pub(super) founded: u32,
    pub(super) next_id: u32,
    /// Whether another run takes all locks as soon as a node is drained.
    pub(super) loses_locks_in_a_drain: bool,
    /// The number of changes until the control node crashes.
    pub(super) changes_left: Option<u32>,
    /// The number of changes until the session that applies them is disconnected, before it
    /// responds.
    pub(super) cut_after: Option<u32>,
    /// Whether every change is applied but its response is lost.
    pub(super) cut_always: bool,
    /// A node that is running without data, and joins on the next change to any host.
    pub(super) joining: Option<String>,
    /// The number of changes so far, excluding locks.
    pub(super) changes: u32,
    /// Whether stopping a server ever made a cluster lose its quorum.
    pub(super) quorum_lost: bool,
    /// The kinds of reads so far, by their [`kind_of_read`].
    pub(super) reads: BTreeSet<String>,
    /// The kind of read that fails with [`INJECTED`], on all hosts.
    pub(super) failing_read: Option<String>,
    /// Every command that was run, with its host.
    pub(super) ran: Vec<(String, Vec<String>)>,
    /// The exit status and output of commands, keyed by program name.
    pub(super) commands: BTreeMap<String, (i32, String)>,
}

/// A fake host.
#[derive(Clone, Debug, Default)]
pub(super) struct FakeHost {
    pub(super) address: String,
    pub(super) role: Option<Role>,
    /// The system facts of a real host. If `None`, this is a lab host.
    pub(super) system: Option<Facts>,
    /// Its interfaces, besides those of `system`.
    pub(super) nics: Vec<Nic>,
    pub(super) unreachable: bool,
    /// Whether privilege escalation fails on this host.
    pub(super) refuses_become: bool,
    /// Whether only root, and not the login user, can make changes.
    pub(super) requires_root: bool,
    pub(super) files: BTreeMap<String, FakeFile>,
    /// The targets of the entries of `files` that are symbolic links.
    pub(super) links: BTreeMap<String, String>,
    /// The number of the node's next starts that fail.
    pub(super) crashes_left: u32,
    pub(super) running: bool,
    pub(super) enabled: bool,
    /// A fingerprint of the binary, unit and configuration with which the node was started.
    pub(super) started_with: Option<String>,
    /// The K3s version with which the node was started.
    pub(super) version: String,
    pub(super) disk: Option<FakeDisk>,
    pub(super) lock: Option<String>,
    pub(super) packages: BTreeSet<String>,
    /// Services other than the node.
    pub(super) services: BTreeMap<String, FakeService>,
}

/// A service that is not the node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FakeService {
    pub(super) running: bool,
    pub(super) enabled: bool,
    pub(super) reloads: u32,
    /// Every start of the service fails.
    pub(super) is_broken: bool,
}

impl FakeService {
    fn act(&mut self, action: ServiceAction) {
        match action {
            ServiceAction::Start | ServiceAction::Restart => self.running = true,
            ServiceAction::Stop => self.running = false,
            ServiceAction::Enable => self.enabled = true,
            ServiceAction::Disable => self.enabled = false,
            ServiceAction::Reload => self.reloads += 1,
        }
    }
}

/// A file or directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FakeFile {
    pub(super) content: Option<Bytes>,
    pub(super) mode: u32,
}

impl FakeWorld {
    pub(super) fn new(hosts: &[(&str, Role)]) -> Self {
        let host = |(number, (name, role)): (usize, &(&str, Role))| {
            let host = FakeHost {
                address: format!("10.0.0.{}", number + 1),
                role: Some(*role),
                ..FakeHost::default()
            };
            ((*name).to_owned(), host)
        };
        Self { hosts: hosts.iter().enumerate().map(host).collect(), ..Self::default() }
    }

    pub(super) fn host(&mut self, name: &str) -> &mut FakeHost {
        self.hosts.get_mut(name).expect("a host of this world")
    }

    pub(super) fn layout(&self, name: &str) -> Layout {
        let role = self.hosts[name].role.expect("a role");
        Layout::new(self.distribution, role, Some(&root(name)))
    }

    /// Returns the state that must be identical regardless of how it was reached.
    pub(super) fn end_state(&self) -> String {
        let mut text = String::new();
        for (name, host) in &self.hosts {
            writeln!(text, "{name} running={} enabled={}", host.running, host.enabled).unwrap();
            for (path, file) in &host.files {
                // Handler markers are removed by the end, and their directory does not matter.
                if path.contains("/k3sup-rs") && file.content.is_none() {
                    continue;
                }
                let content = file.content.as_ref().map(|bytes| String::from_utf8_lossy(bytes));
                writeln!(text, "{path} {:o} {content:?}", file.mode).unwrap();
            }
        }
        text
    }

    fn read(&self, name: &str, read: &Read) -> ReadResult {
        let host = &self.hosts[name];
        let is_for_k3s = matches!(read, Read::K3sDisk { .. } | Read::K3sCluster { .. });
        let is_own_distribution = is_for_k3s == (self.distribution == Distribution::K3s);
        match read {
            Read::Facts => ReadResult::Facts(Box::new(facts(name, host))),
            Read::Path { path, hash, follow } => {
                let path = host.links.get(path).filter(|_| *follow).unwrap_or(path);
                ReadResult::Path(path_facts(host, path, *hash))
            }
            Read::File { path, .. } => {
                ReadResult::File(host.files.get(path).and_then(|file| file.content.clone()))
            }
            Read::FilePart { path, offset, bytes_max } => {
                let content = host.files.get(path).and_then(|file| file.content.clone());
                let from = usize::try_from(*offset).unwrap();
                ReadResult::File(content.map(|bytes| {
                    let end = bytes.len().min(from + *bytes_max as usize);
                    bytes.slice(from.min(end)..end)
                }))
            }
            Read::Directory { path } => {
                let below = format!("{path}/");
                let names = host.files.keys().filter_map(|file| file.strip_prefix(&below));
                let names: Vec<String> = names.map(str::to_owned).collect();
                ReadResult::Names(host.files.contains_key(path).then_some(names))
            }
            Read::Service { name: unit } => {
                let layout = self.layout(name);
                let file = format!("{}/{unit}.service", layout.unit_dir);
                let own = *unit == layout.service;
                let other = host.services.get(unit).copied().unwrap_or_default();
                ReadResult::Service(ServiceFacts {
                    exists: host.files.contains_key(&file)
                        || (host.system.is_some() && host.packages.contains(unit)),
                    active: if own { host.running } else { other.running },
                    enabled: if own { host.enabled } else { other.enabled },
                    ..ServiceFacts::default()
                })
            }
            Read::Kubernetes { query, .. } if self.fails_readiness(name, query) => {
                kubernetes::refusal()
            }
            Read::Kubernetes { query, .. } => self.answer(query),
            Read::Disk { .. } | Read::K3sDisk { .. } => {
                let disk = host.disk.as_ref().filter(|_| is_own_distribution);
                ReadResult::Disk(disk.and_then(FakeDisk::view))
            }
            Read::Cluster { .. } | Read::K3sCluster { .. } => {
                ReadResult::Cluster(self.view(name).filter(|_| is_own_distribution).map(Box::new))
            }
            Read::Ready { .. } | Read::K3sReady { .. } => ReadResult::Ready(self.ready(name)),
            Read::ServiceLog { .. } => ReadResult::Text("the node's last words".to_owned()),
            Read::User { .. } => ReadResult::User(None),
            Read::Packages { names } => ReadResult::Packages(PackageFacts {
                manager: Some("apt".to_owned()),
                installed: names.iter().filter(|n| host.packages.contains(*n)).cloned().collect(),
            }),
            Read::TcpProbe { .. } => ReadResult::Reachable(true),
            Read::Idle { .. } => ReadResult::Idle(true),
            Read::Listener { .. } => ReadResult::Listener(None),
            Read::Space { .. } => {
                ReadResult::Space { free_bytes: 1 << 40, total_bytes: 1 << 40, writable: Ok(()) }
            }
            Read::Command(spec) if spec.argv.last().is_some_and(|it| it == "--version") => {
                let program = &spec.argv[spec.argv.len() - 2];
                let binary = host.files.get(program).and_then(|file| file.content.clone());
                let (status, stdout) = binary.map_or((127, Bytes::new()), |content| (0, content));
                ReadResult::Output(Output { status, stdout, ..Output::default() })
            }
            Read::Command(_) => ReadResult::Output(Output::default()),
            Read::LogEnd { .. } | Read::K3sLogEnd { .. } => ReadResult::LogEnd(None),
            Read::StoreHash { .. } | Read::K3sStoreHash { .. } => ReadResult::StoreHash(1, 0),
            Read::Snapshot { .. } => ReadResult::Snapshot(None),
            Read::Snapshots { .. } => ReadResult::Snapshots(Vec::new()),
            Read::Measure(what) => {
                ReadResult::Measured(node::measured(what, &self.blocked_addresses))
            }
            // A pattern without wildcards is a path.
            Read::Glob { pattern } => {
                let names = host.files.keys().filter(|path| *path == pattern).cloned();
                ReadResult::Names(Some(names.collect()))
            }
            Read::Details { .. } => ReadResult::Details(None),
            Read::StorePage { .. } => ReadResult::StorePage(StorePage::default()),
            Read::Tree { .. } => ReadResult::Tree(None),
            Read::Digest { path, algorithm } if algorithm == "sha256" => ReadResult::Text(
                path_facts(host, path, true).and_then(|it| it.sha256).unwrap_or_default(),
            ),
            Read::K3sTokenHash { .. } | Read::Digest { .. } => ReadResult::Text(String::new()),
            Read::CredentialFiles { .. } => ReadResult::CredentialFiles(Vec::new()),
            Read::FileTail { .. } => ReadResult::FileTail(None),
            Read::Log(_) => ReadResult::Log(LogPage::default()),
            Read::K3sPeerUrl { .. } => ReadResult::PeerUrl(None),
            Read::LoginUmask => ReadResult::Umask(0o022),
            Read::StoredSecrets(_) => ReadResult::StoredSecrets(StoredSecrets::default()),
            Read::TcpText { .. } => ReadResult::File(None),
            Read::Http(request) => ReadResult::Http(http_response(&request.url)),
        }
    }

    fn change(&mut self, name: &str, change: &Change) -> Result<ChangeResult, HostError> {
        match change {
            Change::PutFile { path, content, mode, .. } => {
                let content = match content {
                    FileContent::Bytes(bytes) => bytes.clone(),
                    FileContent::Secret(text) => Bytes::from(text.0.expose().to_owned()),
                    FileContent::CopyOf { path: source, .. }
                        if [path, source].iter().any(|it| it.contains("/k3sup-previous/")) =>
                    {
                        let file = self.hosts[name].files.get(source);
                        file.and_then(|it| it.content.clone()).ok_or_else(|| not_found(source))?
                    }
                    FileContent::CopyOf { sha256, .. } | FileContent::Local { sha256, .. } => {
                        Bytes::from(format!("binary {sha256}"))
                    }
                };
                let file = FakeFile { content: Some(content), mode: *mode };
                self.host(name).links.remove(path);
                self.host(name).files.insert(path.clone(), file);
            }
            Change::MakeDirectory { path, mode, .. } => {
                let file = FakeFile { content: None, mode: *mode };
                self.host(name).files.insert(path.clone(), file);
            }
            Change::SetAttributes { path, mode, .. } => {
                let file = self.host(name).files.get_mut(path);
                let file = file.ok_or_else(|| not_found(path))?;
                file.mode = mode.unwrap_or(file.mode);
            }
            Change::Remove { path } => self.remove(name, path),
            Change::Run(spec) => return Ok(ChangeResult::Output(self.run(name, &spec.argv))),
            Change::Service { name: unit, action, .. } => {
                if *unit == self.layout(name).service {
                    self.act(name, *action)?;
                } else {
                    let service = self.host(name).services.entry(unit.clone()).or_default();
                    let starts = matches!(action, ServiceAction::Start | ServiceAction::Restart);
                    if starts && service.is_broken {
                        return Err(HostError::other(format!("{unit} does not start")));
                    }
                    service.act(*action);
                }
            }
            Change::RemoveMember { member_id, .. }
            | Change::RemoveK3sMember { member: member_id, .. } => {
                self.clusters.values_mut().for_each(|members| {
                    members.remove(member_id);
                });
            }
            Change::Lock { holder, steal, .. } => {
                let host = self.host(name);
                match &host.lock {
                    Some(id) if *id != holder.id && !steal => {
                        return Err(HostError {
                            kind: HostErrorKind::Locked,
                            message: format!("locked by {id}"),
                            hint: None,
                        });
                    }
                    _ => host.lock = Some(holder.id.clone()),
                }
            }
            Change::Unlock { id, .. } => {
                let host = self.host(name);
                if host.lock.as_ref() == Some(id) {
                    host.lock = None;
                }
            }
            Change::Packages { names, action, .. } => {
                let host = self.host(name);
                match action {
                    PackageAction::Install => host.packages.extend(names.iter().cloned()),
                    PackageAction::Remove => host.packages.retain(|name| !names.contains(name)),
                }
            }
            Change::PutFileOrOverwrite(change) => return self.change(name, change),
            Change::ReloadUnits
            | Change::Inspect { .. }
            | Change::SetTimes { .. }
            | Change::ForgetNode { .. }
            | Change::HandOver { .. }
            | Change::HandOverK3s { .. }
            | Change::SaveK3sSnapshot { .. }
            | Change::DeleteK3sSnapshot { .. }
            | Change::Require(_)
            | Change::RemoveEmptyDirectory { .. }
            | Change::SetK3sPeerUrl { .. }
            | Change::Kubernetes { .. }
            | Change::MaintainStore { .. }
            | Change::RotateK3sToken { .. }
            | Change::MakeK3sAuthorities { .. }
            | Change::BumpSnapshot { .. }
            | Change::UnpackSnapshot { .. } => {}
            Change::Link { path, target } => self.link(name, path, target),
            Change::HardLink { path, .. } | Change::Move { from: path, .. } => {
                return Err(not_found(path));
            }
            Change::Http(request) => return Ok(ChangeResult::Http(http_response(&request.url))),
        }
        Ok(ChangeResult::Ok)
    }

    pub(super) fn link(&mut self, name: &str, path: &str, target: &str) {
        let host = self.host(name);
        let content = host.files.get(target).and_then(|file| file.content.clone());
        host.files.insert(path.to_owned(), FakeFile { content, mode: 0o777 });
        host.links.insert(path.to_owned(), target.to_owned());
    }

    fn remove(&mut self, name: &str, path: &str) {
        let layout = self.layout(name);
        let below = format!("{path}/");
        let host = self.host(name);
        host.files.retain(|file, _| file != path && !file.starts_with(&below));
        host.links.retain(|link, _| host.files.contains_key(link));
        if layout.data_dir.starts_with(path) {
            host.disk = None;
        }
    }

    fn run(&mut self, name: &str, argv: &[String]) -> Output {
        self.ran.push((name.to_owned(), argv.to_vec()));
        // Simulate moving a removed member's data away.
        if let [.., below, backup] = argv
            && backup.starts_with(&format!("{below}-removed-"))
        {
            self.host(name).disk = None;
            self.host(name).files.retain(|path, _| !path.starts_with(below));
        }
        // Simulate the script that removes a node's directory.
        if argv.len() > 2 && argv[..2] == ["sh", "-s"] {
            self.remove(name, &argv[2]);
        }
        let (status, stdout) = self.commands.get(&argv[0]).cloned().unwrap_or_default();
        Output { status, stdout: Bytes::from(stdout), ..Output::default() }
    }

    fn act(&mut self, name: &str, action: ServiceAction) -> Result<(), HostError> {
        match action {
            ServiceAction::Enable => self.host(name).enabled = true,
            ServiceAction::Disable => self.host(name).enabled = false,
            ServiceAction::Stop => self.stop(name),
            ServiceAction::Start => self.start(name)?,
            ServiceAction::Restart => {
                self.stop(name);
                self.start(name)?;
            }
            ServiceAction::Reload => {}
        }
        Ok(())
    }
}

/// The message of [`FakeWorld::failing_read`].
pub(super) const INJECTED: &str = "injected fault";

/// Names `read` in the same way on all hosts and in all runs.
fn kind_of_read(host: &str, read: &Read) -> String {
    let variant = |text: String| {
        text.split(|letter: char| !letter.is_alphanumeric()).next().unwrap().to_owned()
    };
    let detail = match read {
        Read::Kubernetes { query: ApiQuery::Get(path), .. } => path.replace(host, ""),
        Read::Kubernetes { query, .. } => variant(format!("{query:?}")),
        Read::Measure(request) => variant(format!("{request:?}")),
        Read::File { path, .. } | Read::Path { path, .. } | Read::Directory { path }
            if !path.starts_with("/tmp") =>
        {
            path.replace(&root(host), "")
        }
        _ => String::new(),
    };
    format!("{} {detail}", variant(format!("{read:?}")))
}

fn root(name: &str) -> String {
    format!("/lab/{name}")
}

fn not_found(path: &str) -> HostError {
    HostError { kind: HostErrorKind::NotFound, message: format!("{path} is not there"), hint: None }
}

fn facts(name: &str, host: &FakeHost) -> Facts {
    let mut system = host.system.clone().unwrap_or_default();
    system.machine.nics.extend_from_slice(&host.nics);
    Facts {
        hostname: name.to_owned(),
        architecture: "x86_64".to_owned(),
        lab_root: host.system.is_none().then(|| root(name)),
        addresses: vec![host.address.clone()],
        default_address: Some(host.address.clone()),
        executor_path: "/run/executor".to_owned(),
        executor_sha256: hex::encode(Sha256::digest(b"executor")),
        is_root: true,
        ..system
    }
}

fn path_facts(host: &FakeHost, path: &str, hash: bool) -> Option<PathFacts> {
    let file = host.files.get(path)?;
    if let Some(target) = host.links.get(path) {
        let (target, real) = (Some(target.clone()), Some(target.clone()));
        return Some(PathFacts { kind: PathKind::Link, target, real, ..PathFacts::default() });
    }
    let sha256 = file.content.as_ref().filter(|_| hash).map(|content| {
        // A copy reports the hash of its source.
        match content.strip_prefix(b"binary ") {
            Some(sha256) => String::from_utf8_lossy(sha256).into_owned(),
            None => hex::encode(Sha256::digest(content)),
        }
    });
    Some(PathFacts {
        kind: if file.content.is_some() { PathKind::File } else { PathKind::Directory },
        mode: file.mode,
        owner: "root".to_owned(),
        group: "root".to_owned(),
        size: file.content.as_ref().map_or(0, |content| content.len() as u64),
        sha256,
        inode: Inode { allowed: 0o6, ..Inode::default() },
        ..PathFacts::default()
    })
}

/// Connects to the fake hosts.
#[derive(Clone)]
pub(super) struct FakeConnector(pub(super) Arc<Mutex<FakeWorld>>);

struct FakeSession {
    name: String,
    becomes: bool,
    world: Arc<Mutex<FakeWorld>>,
    round_trips: u64,
    cut: bool,
}

fn unreachable_error(what: &str) -> RemoteError {
    RemoteError::Unreachable { message: what.to_owned(), hint: None }
}

impl Connector for FakeConnector {
    fn sleep(&self, _: std::time::Duration) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn give_back(&self, host: &str, _: Option<String>, _: Box<dyn Session>) {
        self.0.lock().returned_sessions.push(host.to_owned());
    }

    fn connect<'a>(
        &'a self,
        host: &'a FleetHost,
        user: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Box<dyn Session>, RemoteError>> {
        Box::pin(async move {
            let name = self.0.lock().machines.get(&host.name).unwrap_or(&host.name).clone();
            if self.0.lock().hosts[&name].unreachable {
                return Err(unreachable_error("no route to host"));
            }
            if user.is_some() && self.0.lock().hosts[&name].refuses_become {
                return Err(RemoteError::Become { message: "wrong".to_owned(), hint: None });
            }
            let session = FakeSession {
                name,
                becomes: user.is_some(),
                world: Arc::clone(&self.0),
                round_trips: 0,
                cut: false,
            };
            Ok(Box::new(session) as Box<dyn Session>)
        })
    }
}

impl Session for FakeSession {
    fn read(
        &mut self,
        reads: Vec<Read>,
    ) -> BoxFuture<'_, Result<Vec<Result<ReadResult, HostError>>, RemoteError>> {
        self.round_trips += 1;
        let mut world = self.world.lock();
        let dead = self.cut || world.changes_left == Some(0) || world.hosts[&self.name].unreachable;
        let answers = if dead {
            Err(unreachable_error("connection lost"))
        } else {
            let answer = |read| {
                let kind = kind_of_read(&self.name, read);
                let fails = world.failing_read.as_ref() == Some(&kind);
                world.reads.insert(kind);
                if fails {
                    Err(HostError::other(INJECTED))
                } else {
                    Ok(world.read(&self.name, read))
                }
            };
            Ok(reads.iter().map(answer).collect())
        };
        Box::pin(async move { answers })
    }

    fn change(
        &mut self,
        changes: Vec<Change>,
    ) -> BoxFuture<'_, Result<Vec<Result<ChangeResult, HostError>>, RemoteError>> {
        self.round_trips += 1;
        let mut world = self.world.lock();
        let mut answers = Vec::new();
        for change in &changes {
            let lock = matches!(change, Change::Lock { .. } | Change::Unlock { .. })
                || matches!(change, Change::Require(_));
            if self.cut || world.changes_left == Some(0) || world.hosts[&self.name].unreachable {
                return Box::pin(async { Err(unreachable_error("connection lost")) });
            }
            if !lock {
                world.changes_left = world.changes_left.map(|left| left - 1);
                world.changes += 1;
            }
            let answer = if world.hosts[&self.name].requires_root && !self.becomes {
                let message = "permission denied".to_owned();
                Err(HostError { kind: HostErrorKind::Other, message, hint: None })
            } else if world.loses_locks_in_a_drain
                && world.hosts[&self.name].lock.is_some()
                && world.application.as_ref().is_some_and(|it| !it.drained.is_empty())
            {
                Err(HostError::new(HostErrorKind::Locked, "locked by another run"))
            } else {
                world.change(&self.name, change)
            };
            let stop = answer.is_err();
            world.update_application(change);
            answers.push(answer);
            if !lock && let Some(name) = world.joining.take() {
                world.join(&name);
            }
            if !lock {
                world.cut_after = world.cut_after.and_then(|left| left.checked_sub(1));
                if world.cut_after == Some(0) || world.cut_always {
                    world.cut_after = None;
                    self.cut = true;
                    return Box::pin(async { Err(unreachable_error("connection lost")) });
                }
            }
            if stop {
                break;
            }
        }
        Box::pin(async move { Ok(answers) })
    }

    fn round_trips(&self) -> u64 {
        self.round_trips
    }
}

/// Only the list of removed nodes is served, and it is always empty.
fn http_response(url: &str) -> HostHttpResponse {
    if !url.ends_with("/v1-k3sup/removed-nodes") {
        return HostHttpResponse::default();
    }
    let headers = vec![("content-type".to_owned(), "application/json".to_owned())];
    HostHttpResponse { status: 200, headers, body: "[]".into(), ..HostHttpResponse::default() }
}
