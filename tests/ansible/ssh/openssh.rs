//! Comparisons with OpenSSH: `ssh` and our client verify the same host keys against the same
//! `known_hosts` files. Also runs the executor over a real `sshd`.

use std::assert_matches;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use k3sup_rs_protocol::{CommandSpec, Read, ReadResult};
use k3sup_rs_ssh::hostkey::{HostKeyMode, HostKeys};
use k3sup_rs_ssh::ssh::keys::KeyRing;
use k3sup_rs_ssh::{
    ConnectOptions, Connection, Executor, RemoteError, Session, SshTarget, Target, connect,
};
use russh::keys::{Algorithm, EcdsaCurve, PrivateKey};
use russh::server::{Auth, Config, Handler};
use tokio::net::TcpListener;

use crate::support::build::executor;
use crate::support::prerequisites;
use crate::support::sshd::{Sshd, key, public, save};

const ECDSA: Algorithm = Algorithm::Ecdsa { curve: EcdsaCurve::NistP256 };

/// An SSH server handler that accepts only this password.
#[derive(Clone)]
struct PasswordHandler {
    password: Option<&'static str>,
    /// Whether to request the password through keyboard-interactive authentication.
    asks: bool,
}

impl Handler for PasswordHandler {
    type Error = russh::Error;

    async fn auth_password(&mut self, _: &str, password: &str) -> Result<Auth, Self::Error> {
        let right = !self.asks && self.password == Some(password);
        Ok(if right { Auth::Accept } else { Auth::reject() })
    }

    async fn auth_keyboard_interactive<'a>(
        &'a mut self,
        _: &str,
        _: &str,
        response: Option<russh::server::Response<'a>>,
    ) -> Result<Auth, Self::Error> {
        let Some(mut response) = response else {
            let prompts = vec![("Password: ".into(), false)];
            return Ok(Auth::Partial {
                name: "".into(),
                instructions: "".into(),
                prompts: prompts.into(),
            });
        };
        let right =
            response.next().is_some_and(|r| Some(&r[..]) == self.password.map(str::as_bytes));
        Ok(if right { Auth::Accept } else { Auth::reject() })
    }
}

async fn server(
    keys: Vec<PrivateKey>,
    methods: &[russh::MethodKind],
    handler: PasswordHandler,
) -> u16 {
    let mut config = Config::default();
    config.keys = keys;
    config.methods = methods.into();
    config.auth_rejection_time = Duration::ZERO;
    let config = Arc::new(config);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let session = russh::server::run_stream(Arc::clone(&config), stream, handler.clone());
            tokio::spawn(async move {
                if let Ok(session) = session.await {
                    let _ = session.await;
                }
            });
        }
    });
    port
}

fn options(dir: &Path, mode: HostKeyMode) -> ConnectOptions {
    let known = dir.join("known_hosts");
    ConnectOptions {
        host_keys: HostKeys {
            files: vec![known.clone()],
            learn_into: Some(known),
            share_in: None,
            hashed: false,
            mode,
        },
        keys: Arc::new(KeyRing::new(dir.join("no-such-dir"))),
        executor: executor(),
        ..ConnectOptions::new()
    }
}

async fn reach(ssh: SshTarget, options: &ConnectOptions) -> Result<Box<dyn Session>, RemoteError> {
    let connection = Connection::Ssh(ssh);
    let target = Target { name: "host".to_owned(), connection, escalation: None };
    connect(&target, options, &|_| {}).await
}

/// Returns whether our client accepts the server's key, in which case only the login fails.
async fn we_accept(dir: &Path, host: &str, port: u16, mode: HostKeyMode) -> bool {
    let target = SshTarget { port, ..SshTarget::new(host, "nobody") };
    match reach(target, &options(dir, mode)).await.err().unwrap() {
        RemoteError::Authentication { .. } => true,
        RemoteError::HostKey { .. } => false,
        other => panic!("{other:?}"),
    }
}

/// Returns whether `ssh` accepts the server's key.
async fn openssh_accepts(dir: &Path, host: &str, port: u16, mode: &str) -> bool {
    let output = tokio::process::Command::new("ssh")
        .args(["-F", "/dev/null", "-p", &port.to_string(), "-l", "nobody"])
        .args(["-o", "BatchMode=yes", "-o", "GlobalKnownHostsFile=/dev/null"])
        .args([
            "-o",
            "IdentityFile=/dev/null",
            "-o",
            "IdentityAgent=none",
            "-o",
            "HashKnownHosts=no",
        ])
        .args(["-o", &format!("StrictHostKeyChecking={mode}")])
        .arg("-o")
        .arg(format!("UserKnownHostsFile={}", dir.join("known_hosts").display()))
        .args([host, "true"])
        .stdin(Stdio::null())
        .output()
        .await
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    let (accepted, refused) =
        (stderr.contains("Permission denied"), stderr.contains("Host key verification failed"));
    assert!(accepted != refused, "{stderr}");
    accepted
}

/// Test cases of `known_hosts` content. `HOST` is the name with its port, `OWN` the server's key,
/// `OTHER` and `THIRD` two more keys of the same type, and `ECDSA` a key of another type.
const ROWS: &[(&str, &str)] = &[
    ("nothing is known", ""),
    ("the key is known", "HOST OWN\n"),
    ("another key is known", "HOST OTHER\n"),
    ("another type of key is known", "HOST ECDSA\n"),
    ("another type and the right one", "HOST ECDSA\nHOST OWN\n"),
    ("one of several", "HOST OTHER\nHOST OWN\n"),
    ("revoked and plain", "@revoked * OWN\nHOST OWN\n"),
    ("plain and revoked", "HOST OWN\n@revoked HOST OWN\n"),
    ("another is revoked", "@revoked * OTHER\nHOST OWN\n"),
    ("a pattern with another key", "[127.0.0.*]:* OTHER\n"),
    ("a pattern with the right key", "[127.0.0.?]:* OWN\n"),
    ("negated: the line does not count", "*,!HOST OTHER\n"),
    ("negation of another host", "*,!somebody OTHER\n"),
    ("tabs", "HOST\tOTHER\n"),
    ("indented", "   HOST OTHER\n"),
    ("a comment is not a key", "# HOST OTHER\n"),
    ("several names on a line", "a,HOST,b OTHER\n"),
    ("without the port", "127.0.0.1 OWN\n"),
    ("another key without the port", "127.0.0.1 OTHER\n"),
    ("another port", "[127.0.0.1]:1 OTHER\n"),
    ("damaged lines", "HOST\nHOST ssh-ed25519 AAAA\n@unknown HOST OTHER\n"),
    ("no trailing newline", "HOST OTHER"),
    ("authority and plain", "@cert-authority HOST THIRD\nHOST OWN\n"),
];

#[tokio::test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
async fn host_key_verification_matches_openssh() {
    prerequisites::program("ssh");
    let (own, other, third, ecdsa) =
        (key(Algorithm::Ed25519), key(Algorithm::Ed25519), key(Algorithm::Ed25519), key(ECDSA));
    let handler = PasswordHandler { password: None, asks: false };
    let port = server(vec![own.clone()], &[russh::MethodKind::PublicKey], handler).await;
    let mut differences = Vec::new();
    for (row, text) in ROWS {
        let text = text
            .replace("HOST", &format!("[127.0.0.1]:{port}"))
            .replace("OWN", &public(&own))
            .replace("OTHER", &public(&other))
            .replace("THIRD", &public(&third))
            .replace("ECDSA", &public(&ecdsa));
        for (mode, theirs) in [
            (HostKeyMode::Yes, "yes"),
            (HostKeyMode::AcceptNew, "accept-new"),
            (HostKeyMode::Off, "no"),
        ] {
            let (ours_dir, theirs_dir) =
                (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            for dir in [&ours_dir, &theirs_dir] {
                std::fs::write(dir.path().join("known_hosts"), &text).unwrap();
            }
            let us = we_accept(ours_dir.path(), "127.0.0.1", port, mode).await;
            let them = openssh_accepts(theirs_dir.path(), "127.0.0.1", port, theirs).await;
            // Unlike `ssh`, our client refuses a revoked key even when checking is off.
            let stricter = row.contains("revoked and") || row.contains("and revoked");
            if us != them && !(stricter && mode == HostKeyMode::Off && !us) {
                differences.push(format!("{row}, {theirs}: we {us}, ssh {them}"));
            }
        }
    }
    assert_eq!(differences, Vec::<String>::new());
}

#[tokio::test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
async fn a_name_in_capitals_and_a_hashed_name_are_the_same_host() {
    prerequisites::program("ssh-keygen");
    prerequisites::program("ssh");
    let (own, other) = (key(Algorithm::Ed25519), key(Algorithm::Ed25519));
    let handler = PasswordHandler { password: None, asks: false };
    let port = server(vec![own.clone()], &[russh::MethodKind::PublicKey], handler).await;
    for (known, right) in [(&own, true), (&other, false)] {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("known_hosts");
        for hashed in [false, true] {
            std::fs::write(&file, format!("[localhost]:{port} {}\n", public(known))).unwrap();
            if hashed {
                let hash = Command::new("ssh-keygen")
                    .args(["-H", "-f"])
                    .arg(&file)
                    .stdout(Stdio::null())
                    .stderr(Stdio::null())
                    .status();
                assert!(hash.unwrap().success());
                assert!(std::fs::read_to_string(&file).unwrap().starts_with("|1|"));
            }
            for host in ["localhost", "LOCALHOST"] {
                let us = we_accept(dir.path(), host, port, HostKeyMode::Yes).await;
                let them = openssh_accepts(dir.path(), host, port, "yes").await;
                assert_eq!((us, them), (right, right), "{host}, hashed: {hashed}");
            }
        }
    }
}

#[tokio::test]
async fn a_server_with_several_keys_is_asked_for_the_known_one() {
    let (ed25519, ecdsa) = (key(Algorithm::Ed25519), key(ECDSA));
    let keys = vec![ed25519.clone(), ecdsa.clone()];
    let handler = PasswordHandler { password: None, asks: false };
    let port = server(keys, &[russh::MethodKind::PublicKey], handler).await;
    for known in [&ed25519, &ecdsa] {
        let dir = tempfile::tempdir().unwrap();
        let line = format!("[127.0.0.1]:{port} {}\n", public(known));
        std::fs::write(dir.path().join("known_hosts"), line).unwrap();
        assert!(we_accept(dir.path(), "127.0.0.1", port, HostKeyMode::Yes).await);
    }
}

#[tokio::test]
async fn an_unreadable_known_hosts_file_is_an_error_unlike_in_openssh() {
    let handler = PasswordHandler { password: None, asks: false };
    let port =
        server(vec![key(Algorithm::Ed25519)], &[russh::MethodKind::PublicKey], handler).await;
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("known_hosts")).unwrap();
    assert!(!we_accept(dir.path(), "127.0.0.1", port, HostKeyMode::AcceptNew).await);
}

#[tokio::test]
async fn a_password_is_tried_by_either_method_and_once() {
    use russh::MethodKind::{KeyboardInteractive, Password};
    for (method, asks) in [(Password, false), (KeyboardInteractive, true)] {
        let handler = PasswordHandler { password: Some("s3cret"), asks };
        let port = server(vec![key(Algorithm::Ed25519)], &[method], handler).await;
        let dir = tempfile::tempdir().unwrap();
        let options = options(dir.path(), HostKeyMode::AcceptNew);
        let target = |password: &str| SshTarget {
            port,
            password: Some(password.into()),
            ..SshTarget::new("127.0.0.1", "nobody")
        };
        let error = reach(target("guess"), &options).await.err().unwrap();
        assert_matches!(error, RemoteError::Authentication { .. });
        assert!(!format!("{error:?}").contains("guess"), "{error:?}");
        // The login succeeds, and the error comes afterwards: this server opens no channel.
        let error = reach(target("s3cret"), &options).await.err().unwrap();
        assert_matches!(error, RemoteError::Unreachable { .. });
        assert!(error.to_string().contains("channel"), "{error}");
    }
}

#[tokio::test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
async fn the_executor_runs_over_a_real_sshd_and_ends_with_the_session() {
    // Pushing the executor takes three sessions.
    let sshd = Sshd::start("MaxSessions 1");
    let options = options(sshd.dir.path(), HostKeyMode::AcceptNew);
    let mut session = reach(sshd.target(), &options).await.unwrap();
    let argv = ["sh", "-c", "echo $PPID"].map(str::to_owned).to_vec();
    let spec = CommandSpec { argv, timeout_ms: 20_000, ..CommandSpec::default() };
    let answers = session.read(vec![Read::Command(spec), Read::Facts]).await.unwrap();
    let [Ok(ReadResult::Output(output)), Ok(ReadResult::Facts(facts))] = answers.as_slice() else {
        panic!("{answers:?}")
    };
    assert!(facts.lab_root.is_none());
    let executor = format!("/proc/{}", String::from_utf8_lossy(&output.stdout).trim());
    assert!(Path::new(&executor).exists());
    drop(session);
    let until = Instant::now() + Duration::from_secs(120);
    while Path::new(&executor).exists() {
        assert!(Instant::now() < until, "the executor outlives its session");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(!sshd.log().contains("auth-agent"), "{}", sshd.log());
    // Remove the executor that this test put into the current user's cache.
    std::fs::remove_file(&facts.executor_path).unwrap();
}

#[tokio::test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
async fn a_key_can_stay_in_the_agent() {
    let sshd = Sshd::start("");
    let (agent, add) = (prerequisites::program("ssh-agent"), prerequisites::program("ssh-add"));
    let socket = sshd.dir.path().join("agent");
    let mut agent = Command::new(agent)
        .arg("-D")
        .arg("-a")
        .arg(&socket)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    while !socket.exists() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let others: Vec<PathBuf> = (0..7).map(|n| sshd.dir.path().join(format!("key{n}"))).collect();
    for path in &others {
        save(&key(Algorithm::Ed25519), path);
    }
    let client = sshd.dir.path().join("client_key");
    let added = Command::new(add)
        .env("SSH_AUTH_SOCK", &socket)
        .args(&others)
        .arg(&client)
        .stderr(Stdio::null())
        .status();
    assert!(added.unwrap().success());
    // The private key is no longer on disk: only the agent has it.
    std::fs::write(&client, "").unwrap();
    let ring = KeyRing::new(sshd.dir.path().join("none")).with_agent(Some(socket));
    let options = ConnectOptions {
        keys: Arc::new(ring),
        executor: Executor::from_path("/bin/true"),
        ..options(sshd.dir.path(), HostKeyMode::AcceptNew)
    };
    // The key that the inventory names is found among eight, although the server allows only six
    // attempts.
    let named = reach(sshd.target(), &options).await.err().unwrap();
    let unnamed = SshTarget { keys: Vec::new(), identities_only: false, ..sshd.target() };
    let unnamed = reach(unnamed, &options).await.err().unwrap();
    agent.kill().unwrap();
    agent.wait().unwrap();
    // The login succeeds: the error is that the uploaded program is not an executor.
    assert_matches!(named, RemoteError::Executor { .. });
    assert_matches!(unnamed, RemoteError::Authentication { .. });
}

#[tokio::test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
async fn a_server_with_weak_algorithms_only_is_refused() {
    for weak in ["Ciphers aes128-cbc,3des-cbc", "MACs hmac-sha1\nCiphers aes128-ctr"] {
        let sshd = Sshd::start(weak);
        let options = options(sshd.dir.path(), HostKeyMode::AcceptNew);
        let error = reach(sshd.target(), &options).await.err().unwrap();
        assert_matches!(error, RemoteError::Unreachable { .. });
        assert!(error.to_string().contains("algorithm in common; the server offers"), "{error}");
    }
}

#[tokio::test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
async fn a_refusal_names_the_line_that_ssh_names() {
    prerequisites::program("ssh");
    let (own, other) = (key(Algorithm::Ed25519), key(Algorithm::Ed25519));
    let handler = PasswordHandler { password: None, asks: false };
    let port = server(vec![own], &[russh::MethodKind::PublicKey], handler).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("known_hosts");
    let text = format!("# one\n\nother {0}\n\t[127.0.0.1]:{port} {0}\n", public(&other));
    std::fs::write(&file, text).unwrap();
    let target = SshTarget { port, ..SshTarget::new("127.0.0.1", "nobody") };
    let error = reach(target, &options(dir.path(), HostKeyMode::Yes)).await.err().unwrap();
    let line = format!("{}:4", file.display());
    assert!(error.to_string().contains(&line), "{error}");
    let output = tokio::process::Command::new("ssh")
        .args(["-F", "/dev/null", "-p", &port.to_string(), "-o", "BatchMode=yes", "-o"])
        .arg(format!("UserKnownHostsFile={}", file.display()))
        .args(["-o", "GlobalKnownHostsFile=/dev/null", "127.0.0.1", "true"])
        .output()
        .await
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(stderr.contains("Offending") && stderr.contains(&line), "{stderr}");
}
