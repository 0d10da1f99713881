//! An SSH server in front of each lab host, which records the reads of a command and fails one of them.
//!
//! It starts the host's real executor and relays its frames, so the program needs no switch for faults.

use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use k3sup_rs_executor::frame::{self, FrameError};
use k3sup_rs_executor::lab::ROOT_VARIABLE;
use k3sup_rs_protocol::{HostError, Read, Request, Response};
use parking_lot::Mutex;
use regex::Regex;
use russh::keys::{PrivateKey, PublicKey};
use russh::server::{Auth, ChannelOpenHandle, Config, Handler, Msg, Session, VerifiedPublicKey};
use russh::{Channel, ChannelId};
use serde_json::Value as Json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::process::{Child, Command};
use tokio::runtime::Runtime;

use crate::support::Lab;

/// The error of the read that fails.
pub(super) const INJECTED: &str = "injected failure";

const PORT: u16 = 2223;

/// One read of a command, named so that another run of that command has it too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ReadId {
    pub(super) host: String,
    pub(super) name: String,
    /// The number of earlier reads of this name on this host.
    pub(super) repetition: usize,
}

/// A read that has reached a host.
pub(super) struct SeenRead {
    pub(super) id: ReadId,
    pub(super) session: usize,
    /// The number of reads in its request.
    pub(super) batch_length: usize,
}

#[derive(Default)]
struct Recording {
    reads: Vec<SeenRead>,
    sessions: usize,
    fault: Option<ReadId>,
}

/// The servers in front of all hosts of a lab.
pub(super) struct Proxy {
    recording: Arc<Mutex<Recording>>,
    /// The variables with which a command connects through the proxy.
    pub(super) variables: String,
    _runtime: Runtime,
}

impl Proxy {
    /// Starts the servers. The hosts of `lab` must be running.
    pub(super) fn start(lab: &Lab) -> Self {
        let (runtime, recording) = (Runtime::new().unwrap(), Arc::default());
        let read_key = |path| PrivateKey::from_openssh(std::fs::read(path).unwrap()).unwrap();
        let client_key = lab.host_dir("client_key");
        let hosts: Vec<Json> =
            serde_json::from_str(&lab.ok(["lab", "ls", "--output", "json"])).unwrap();
        for host in hosts {
            let (name, address) =
                (host["name"].as_str().unwrap(), host["address"].as_str().unwrap());
            let host = ProxiedHost {
                name: name.to_owned(),
                root: lab.host_dir(name),
                client_key: read_key(client_key.clone()).public_key().clone(),
                recording: Arc::clone(&recording),
            };
            let listener = runtime.block_on(TcpListener::bind((address, PORT))).unwrap();
            runtime.spawn(serve(listener, read_key(host.root.join("etc/ssh/host_key")), host));
        }
        let known_hosts = lab.dir.path().join("proxy_known_hosts");
        let keys = std::fs::read_to_string(lab.host_dir("known_hosts")).unwrap();
        let lab_port = format!("]:{} ", k3sup_rs_lab::SSH_PORT);
        std::fs::write(&known_hosts, keys.replace(&lab_port, &format!("]:{PORT} "))).unwrap();
        let variables = serde_json::json!({
            "ansible_connection": "ssh",
            "ansible_port": PORT,
            "ansible_become": false,
            "ansible_ssh_private_key_file": client_key,
            "ansible_ssh_common_args": format!("-F /dev/null -o UserKnownHostsFile={}", known_hosts.display()),
        });
        Self { recording, variables: variables.to_string(), _runtime: runtime }
    }

    /// Calls `command` while `fault` fails, and returns its result with all its reads.
    pub(super) fn record<T>(
        &self,
        fault: Option<&ReadId>,
        command: impl FnOnce() -> T,
    ) -> (T, Vec<SeenRead>) {
        *self.recording.lock() = Recording { fault: fault.cloned(), ..Recording::default() };
        let result = command();
        (result, std::mem::take(&mut *self.recording.lock()).reads)
    }
}

struct ProxiedHost {
    name: String,
    root: PathBuf,
    client_key: PublicKey,
    recording: Arc<Mutex<Recording>>,
}

async fn serve(listener: TcpListener, key: PrivateKey, host: ProxiedHost) {
    let mut config = Config::default();
    config.keys = vec![key];
    config.auth_rejection_time_initial = Some(Duration::ZERO);
    config.inactivity_timeout = None;
    let (config, host) = (Arc::new(config), Arc::new(host));
    while let Ok((stream, _)) = listener.accept().await {
        stream.set_nodelay(true).unwrap();
        let login = Login { host: Arc::clone(&host), channel: None };
        let session = russh::server::run_stream(Arc::clone(&config), stream, login);
        tokio::spawn(async { session.await?.await });
    }
}

struct Login {
    host: Arc<ProxiedHost>,
    channel: Option<Channel<Msg>>,
}

impl Handler for Login {
    type Error = russh::Error;

    async fn auth_publickey(
        &mut self,
        _: &str,
        key: VerifiedPublicKey<'_>,
    ) -> Result<Auth, Self::Error> {
        let is_authorized = key.public_key.key_data() == self.host.client_key.key_data();
        Ok(if is_authorized { Auth::Accept } else { Auth::reject() })
    }

    async fn channel_open_session(
        &mut self,
        channel: Channel<Msg>,
        reply: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<(), Self::Error> {
        self.channel = Some(channel);
        reply.accept().await;
        Ok(())
    }

    async fn exec_request(
        &mut self,
        id: ChannelId,
        line: &[u8],
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        let (host, channel) = (Arc::clone(&self.host), self.channel.take().unwrap());
        let executor = host.start_executor(std::str::from_utf8(line).unwrap());
        tokio::spawn(async move { host.relay(channel, executor).await });
        session.channel_success(id)
    }
}

impl ProxiedHost {
    /// Runs `line` as the lab's own SSH server does. The host has its executor already.
    fn start_executor(&self, line: &str) -> Child {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", line]).current_dir(self.root.join("root")).env_clear();
        shell.envs(std::env::vars_os().filter(|(name, _)| name == "PATH" || name == "USER"));
        shell.env("HOME", self.root.join("root")).env("TMPDIR", self.root.join("tmp"));
        shell.env(ROOT_VARIABLE, &self.root).stdin(Stdio::piped()).stdout(Stdio::piped());
        shell.stderr(Stdio::null()).kill_on_drop(true).spawn().unwrap()
    }

    async fn relay(&self, channel: Channel<Msg>, mut executor: Child) -> Result<(), FrameError> {
        let (mut client, mut input) = (channel.into_stream(), executor.stdin.take().unwrap());
        let (mut output, mut marker) =
            (BufReader::new(executor.stdout.take().unwrap()), String::new());
        output.read_line(&mut marker).await?;
        client.write_all(marker.as_bytes()).await?;
        let session = {
            let mut recording = self.recording.lock();
            recording.sessions += 1;
            recording.sessions
        };
        while let Some(request) = frame::read::<_, Request>(&mut client).await? {
            frame::write(&mut input, &frame::encode(&request)?).await?;
            if let Request::Part { length, .. } = request {
                tokio::io::copy(&mut (&mut client).take(length.into()), &mut input).await?;
            }
            let Some(mut response) = frame::read(&mut output).await? else { break };
            if let (Request::Read(reads), Response::Read(results)) = (&request, &mut response) {
                for (read, result) in reads.iter().zip(results) {
                    if self.note(read, session, reads.len()) {
                        *result = Err(HostError::other(INJECTED));
                    }
                }
            }
            frame::write(&mut client, &frame::encode(&response)?).await?;
        }
        drop(input);
        executor.wait().await?;
        Ok(client.shutdown().await?)
    }

    /// Records `read`, and returns whether it is the one to fail.
    fn note(&self, read: &Read, session: usize, batch_length: usize) -> bool {
        let name = name_of(read).replace(self.root.to_str().unwrap(), "");
        let (name, host) = (without_numbers(&name), self.name.clone());
        let mut recording = self.recording.lock();
        let earlier =
            recording.reads.iter().filter(|seen| seen.id.name == name && seen.id.host == host);
        let id = ReadId { repetition: earlier.count(), host, name };
        let fails = recording.fault.as_ref() == Some(&id);
        recording.reads.push(SeenRead { id, session, batch_length });
        fails
    }
}

/// Returns the variant of `read` and its subject, such as `File /etc/hosts` or `Kubernetes Get /readyz`.
fn name_of(read: &Read) -> String {
    fn words(value: &Json) -> String {
        match value {
            Json::String(text) => text.lines().next().unwrap_or_default().to_owned(),
            Json::Array(items) => items.iter().take(3).map(words).collect::<Vec<_>>().join(" "),
            Json::Object(fields) => match fields.iter().next() {
                Some((variant, content)) if variant.starts_with(char::is_uppercase) => {
                    format!("{variant} {}", words(content)).trim_end().to_owned()
                }
                _ => {
                    let subjects = ["path", "pattern", "name", "argv", "query"];
                    subjects.iter().find_map(|key| fields.get(*key)).map_or_default(words)
                }
            },
            _ => String::new(),
        }
    }
    words(&serde_json::to_value(read).unwrap())
}

/// Replaces the times, hashes and counts in `text`, which differ between runs.
pub(super) fn without_numbers(text: &str) -> String {
    static NUMBER: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\b([0-9a-f]{8,}|\d+)\b").unwrap());
    NUMBER.replace_all(text, "N").into_owned()
}
