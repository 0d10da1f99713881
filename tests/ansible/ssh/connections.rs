//! Connections to a host over a real sshd: jump hosts, host certificates, IPv6, the user's SSH
//! configuration and dropped connections. The tests need OpenSSH, and some need root.

use std::assert_matches;
use std::path::Path;
use std::process::{Command, Stdio};

use k3sup_rs_protocol::{Change, CommandSpec, Read, ReadResult};
use k3sup_rs_ssh::hostkey::HostKeyMode;
use k3sup_rs_ssh::{ConnectOptions, RemoteError, SshTarget};
use russh::keys::Algorithm;

use crate::support::sshd::{Sshd, key, options, public, reach, status};
use crate::support::{prerequisites, sshd};

/// Logs in to the host with a dummy executor. Returns the error if the login itself fails.
async fn try_login(ssh: SshTarget, options: &ConnectOptions) -> Result<(), RemoteError> {
    match reach(ssh, None, options).await.err().unwrap() {
        RemoteError::Executor { .. } => Ok(()),
        other => Err(other),
    }
}

const NO_EXECUTOR: &str = "/bin/true";

fn through(outer: &Sshd, inner: &Sshd) -> SshTarget {
    SshTarget { via: Some(Box::new(outer.target())), ..inner.target() }
}

#[tokio::test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
async fn each_jump_host_is_checked_under_its_own_name() {
    let (outer, inner) = (Sshd::start(""), Sshd::start(""));
    let known = outer.path("known");
    let first = options(&known, HostKeyMode::AcceptNew, NO_EXECUTOR);
    try_login(through(&outer, &inner), &first).await.unwrap();
    let line = |sshd: &Sshd| format!("[127.0.0.1]:{} {}\n", sshd.port, sshd.host_key());
    let learned = std::fs::read_to_string(&known).unwrap();
    assert_eq!(learned, line(&outer) + &line(&inner));
    // Two more concurrent connections reuse the login to the jump host.
    let again = || try_login(through(&outer, &inner), &first);
    let (one, two) = tokio::join!(again(), again());
    one.and(two).unwrap();
    assert_eq!(outer.log().matches("Accepted publickey").count(), 1, "{}", outer.log());
    assert_eq!(inner.log().matches("Accepted publickey").count(), 3, "{}", inner.log());
    assert!(!(outer.log() + &inner.log()).contains("auth-agent"));

    let other = public(&key(Algorithm::Ed25519));
    for (changed, blamed) in [(&inner, "the key of"), (&outer, "jump host 127.0.0.1: the key of")] {
        let name = format!("[127.0.0.1]:{} ", changed.port);
        let kept = learned.lines().filter(|line| !line.starts_with(&name));
        let text: String =
            kept.chain([format!("{name}{other}").as_str()]).collect::<Vec<_>>().join("\n");
        std::fs::write(&known, text).unwrap();
        let strict = options(&known, HostKeyMode::Yes, NO_EXECUTOR);
        let error = try_login(through(&outer, &inner), &strict).await.unwrap_err();
        let RemoteError::HostKey { message, .. } = &error else { panic!("{error:?}") };
        assert!(message.starts_with(blamed) && message.contains("CHANGED"), "{message}");
    }
}

#[tokio::test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
async fn a_jump_host_that_does_not_forward_is_named() {
    let (outer, inner) = (Sshd::start("AllowTcpForwarding no"), Sshd::start(""));
    let options = options(&outer.path("known"), HostKeyMode::AcceptNew, NO_EXECUTOR);
    let error = try_login(through(&outer, &inner), &options).await.unwrap_err();
    assert_matches!(error, RemoteError::Unreachable { .. });
    assert!(error.to_string().contains("through jump host 127.0.0.1"), "{error}");
}

#[tokio::test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
async fn a_host_has_an_ipv6_address() {
    let client = key(Algorithm::Ed25519);
    let sshd = Sshd::with("", "::1", &client, |_| {});
    let options = options(&sshd.path("known"), HostKeyMode::AcceptNew, NO_EXECUTOR);
    let target = SshTarget { address: "::1".to_owned(), ..sshd.target() };
    try_login(target, &options).await.unwrap();
    let learned = std::fs::read_to_string(sshd.path("known")).unwrap();
    assert!(learned.starts_with(&format!("[::1]:{} ssh-ed25519 ", sshd.port)), "{learned}");
}

#[tokio::test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
async fn host_names_are_hashed_when_configured() {
    let sshd = Sshd::start("");
    let mut options = options(&sshd.path("known"), HostKeyMode::AcceptNew, NO_EXECUTOR);
    options.host_keys.hashed = true;
    for _ in 0..2 {
        try_login(sshd.target(), &options).await.unwrap();
    }
    let learned = std::fs::read_to_string(sshd.path("known")).unwrap();
    assert!(learned.starts_with("|1|") && learned.lines().count() == 1, "{learned}");
    let name = format!("[127.0.0.1]:{}", sshd.port);
    let mut find = Command::new(prerequisites::program("ssh-keygen"));
    find.args(["-F", &name, "-f"]).arg(sshd.path("known"));
    assert!(find.stdout(Stdio::null()).status().unwrap().success());
}

/// Returns whether `ssh` accepts the host's key.
fn openssh_accepts(sshd: &Sshd, mode: &str) -> bool {
    let output = Command::new("ssh")
        .args(["-F", "/dev/null", "-p", &sshd.port.to_string(), "-l", "nobody"])
        .args(["-o", "BatchMode=yes", "-o", "GlobalKnownHostsFile=/dev/null"])
        .args(["-o", "IdentityFile=/dev/null", "-o", "IdentityAgent=none"])
        .args(["-o", &format!("StrictHostKeyChecking={mode}"), "-o"])
        .arg(format!("UserKnownHostsFile={}", sshd.path("known").display()))
        .args(["127.0.0.1", "true"])
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    let (accepted, refused) =
        (printed.contains("Permission denied"), printed.contains("Host key verification failed"));
    assert!(accepted != refused, "{printed}");
    accepted
}

/// Host certificate cases: a description, the `ssh-keygen` signing arguments, the `known_hosts`
/// content, and whether the host is accepted in mode `yes`. `<HOST>` is the name with its port,
/// `<CA>` the authority and `<OWN>` the host's key.
const CERTIFICATES: &[(&str, &[&str], &str, bool)] = &[
    ("for this name", &["-n", "127.0.0.1"], "@cert-authority <HOST> <CA>\n", true),
    ("for all names", &[], "@cert-authority <HOST> <CA>\n", true),
    ("without the port", &["-n", "127.0.0.1"], "@cert-authority 127.0.0.1 <CA>\n", true),
    ("pattern", &["-n", "a,127.0.0.1"], "@cert-authority [127.0.0.*]:* <CA>\n", true),
    ("for another name", &["-n", "other"], "@cert-authority <HOST> <CA>\n", false),
    ("expired", &["-n", "127.0.0.1", "-V", "-2d:-1d"], "@cert-authority <HOST> <CA>\n", false),
    ("not yet", &["-n", "127.0.0.1", "-V", "+1d:+2d"], "@cert-authority <HOST> <CA>\n", false),
    ("another authority", &["-n", "127.0.0.1"], "@cert-authority <HOST> <OTHER>\n", false),
    ("for other hosts", &["-n", "127.0.0.1"], "@cert-authority *.lan <CA>\n", false),
    ("revoked", &[], "@revoked * <CA>\n@cert-authority <HOST> <CA>\n", false),
    ("own key revoked", &[], "@revoked * <OWN>\n@cert-authority <HOST> <CA>\n", false),
    ("expired, key known", &["-V", "-2d:-1d"], "@cert-authority <HOST> <CA>\n<HOST> <OWN>\n", true),
    ("only the key known", &[], "<HOST> <OWN>\n", true),
];

#[tokio::test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
async fn host_certificate_verification_matches_openssh() {
    let keygen = prerequisites::program("ssh-keygen");
    prerequisites::program("ssh");
    let (authority, client) = (key(Algorithm::Ed25519), key(Algorithm::Ed25519));
    let other = public(&key(Algorithm::Ed25519));
    for (row, arguments, known, good) in CERTIFICATES {
        let sign = |dir: &Path| {
            sshd::save(&authority, &dir.join("ca"));
            let mut command = Command::new(&keygen);
            command.arg("-s").arg(dir.join("ca")).args(["-h", "-I", "test", "-q"]).args(*arguments);
            assert!(command.arg(dir.join("host_key.pub")).status().unwrap().success());
        };
        let more = "HostCertificate DIR/host_key-cert.pub";
        let sshd = Sshd::with(more, "127.0.0.1", &client, sign);
        let known = known
            .replace("<HOST>", &format!("[127.0.0.1]:{}", sshd.port))
            .replace("<OWN>", &sshd.host_key())
            .replace("<OTHER>", &other)
            .replace("<CA>", &public(&authority));
        std::fs::write(sshd.path("known"), known).unwrap();
        let options = options(&sshd.path("known"), HostKeyMode::Yes, NO_EXECUTOR);
        let ours = match try_login(sshd.target(), &options).await {
            Ok(()) => true,
            Err(RemoteError::HostKey { .. }) => false,
            Err(other) => panic!("{row}: {other:?}"),
        };
        assert_eq!((ours, openssh_accepts(&sshd, "yes")), (*good, *good), "{row}");
    }
}

/// Starts a TCP proxy to `port`. Returns the proxy's port and a sender that drops all open
/// connections.
async fn start_proxy(port: u16) -> (u16, tokio::sync::broadcast::Sender<()>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let own = listener.local_addr().unwrap().port();
    let (cut, _) = tokio::sync::broadcast::channel(1);
    let cuts = cut.clone();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let mut cut = cuts.subscribe();
            tokio::spawn(async move {
                let mut far = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
                tokio::select! {
                    _ = tokio::io::copy_bidirectional(&mut near, &mut far) => {}
                    _ = cut.recv() => {}
                }
            });
        }
    });
    (own, cut)
}

#[tokio::test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
async fn a_new_session_waits_for_the_command_of_a_dropped_connection() {
    let sshd = Sshd::start("");
    let executor = crate::support::BINARY;
    let options = options(&sshd.path("known"), HostKeyMode::AcceptNew, executor);
    let (port, cut) = start_proxy(sshd.port).await;
    let mut session = reach(SshTarget { port, ..sshd.target() }, None, &options).await.unwrap();
    let (started, go, ended) = (sshd.path("begun"), sshd.path("go"), sshd.path("ended"));
    // The script also exits when the test's directory is removed.
    let script = format!(
        "touch {0}; while [ -e {0} ] && [ ! -e {1} ]; do sleep 0.1; done; touch {2}",
        started.display(),
        go.display(),
        ended.display()
    );
    let argv = ["sh", "-c", &script].map(str::to_owned).to_vec();
    let run = Change::Run(CommandSpec { argv, timeout_ms: 120_000, ..CommandSpec::default() });
    let change = tokio::spawn(async move { session.change(vec![run]).await });
    while !started.exists() {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    cut.send(()).unwrap();
    let error = change.await.unwrap().unwrap_err();
    assert_matches!(error, RemoteError::Unreachable { .. });
    let mut session = reach(sshd.target(), None, &options).await.unwrap();
    let answers = session.read(vec![Read::Idle { timeout_ms: 0 }]).await.unwrap();
    assert_eq!(answers, [Ok(ReadResult::Idle(false))], "the command is still running");
    std::fs::write(go, "").unwrap();
    let answers = session.read(vec![Read::Idle { timeout_ms: 120_000 }]).await.unwrap();
    assert_eq!(answers, [Ok(ReadResult::Idle(true))]);
    assert!(ended.exists());
}

#[test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
fn the_command_line_follows_the_configuration() {
    let (gate, sshd) = (Sshd::start(""), Sshd::start(""));
    let home = tempfile::tempdir().unwrap();
    let config = format!(
        "Host web\n  HostName 127.0.0.1\n  Port {}\n  IdentityFile {}\n  ProxyJump gate\n\
         Host gate\n  HostName 127.0.0.1\n  Port {}\n  IdentityFile {}\nHost *\n  User {}\n  \
         UserKnownHostsFile ~/known\n  StrictHostKeyChecking yes\n  HashKnownHosts no\n",
        sshd.port,
        sshd.path("client_key").display(),
        gate.port,
        gate.path("client_key").display(),
        sshd::user(),
    );
    let line = |sshd: &Sshd| format!("[127.0.0.1]:{} {}\n", sshd.port, sshd.host_key());
    std::fs::write(home.path().join("known"), line(&gate)).unwrap();
    let printed = status(home.path(), &config, "", &[], "");
    assert!(printed.contains("is not known") && !printed.contains("jump host"), "{printed}");
    // The inventory takes precedence over the SSH configuration.
    let lax = "      ansible_host_key_checking: accept-new\n";
    let printed = status(home.path(), &config, lax, &[], "");
    assert!(printed.contains("one: no node answers"), "{printed}");
    let known = std::fs::read_to_string(home.path().join("known")).unwrap();
    assert_eq!(known, line(&gate) + &line(&sshd));
    let printed = status(home.path(), &config, "      ansible_port: 1\n", &[], "");
    assert!(printed.contains("127.0.0.1:1"), "{printed}");
    let direct = "      ansible_ssh_common_args: -o ProxyJump=none\n";
    let before = gate.log().matches("Accepted").count();
    let printed = status(home.path(), &config, direct, &[], "");
    assert!(printed.contains("one: no node answers"), "{printed}");
    assert_eq!(gate.log().matches("Accepted").count(), before);
}

#[tokio::test]
#[ignore = "needs root and OpenSSH: run `cargo xtask test`"]
async fn a_run_continues_after_a_dropped_connection() {
    let sshd = Sshd::start("");
    prerequisites::disposable_machine();
    let _local_host = crate::support::reserve_local_host();
    let (port, cut) = start_proxy(sshd.port).await;
    let home = tempfile::tempdir().unwrap();
    let at = |name: &str| home.path().join(name);
    let inventory = format!(
        "web:\n  hosts:\n    one: {{ansible_host: 127.0.0.1, ansible_port: {port}, \
         ansible_ssh_private_key_file: {}, ansible_ssh_common_args: -F none}}\n",
        sshd.path("client_key").display(),
    );
    let play = format!(
        "- hosts: web\n  tasks:\n    - copy: {{dest: {0}/first, content: x}}\n    - wait_for: \
         {{path: {0}/go, timeout: 120}}\n    - copy: {{dest: {0}/last, content: y}}\n",
        home.path().display()
    );
    std::fs::write(at("inventory.yaml"), inventory).unwrap();
    std::fs::write(at("play.yml"), play).unwrap();
    let mut command = tokio::process::Command::new(crate::support::BINARY);
    command.arg("play").arg("-i").arg(at("inventory.yaml")).arg(at("play.yml"));
    for name in ["XDG_CONFIG_HOME", "XDG_STATE_HOME", "XDG_CACHE_HOME", "SSH_AUTH_SOCK"] {
        command.env_remove(name);
    }
    command.env("HOME", home.path()).env("NO_COLOR", "1").stdin(Stdio::null());
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let run = tokio::spawn(command.spawn().unwrap().wait_with_output());
    while !at("first").exists() {
        assert!(!run.is_finished(), "{:?}", run.await);
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    // The response to the first task may still be in flight, in which case that task is checked
    // again.
    cut.send(()).unwrap();
    std::fs::write(at("go"), "").unwrap();
    let output = run.await.unwrap().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && printed.contains("connecting again"), "{printed}");
    assert_eq!(std::fs::read_to_string(at("last")).unwrap(), "y");
}

#[test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
fn a_fresh_control_node_checks_the_keys_beside_the_inventory() {
    let (sshd, impostor) = (Sshd::start(""), Sshd::start(""));
    let home = tempfile::tempdir().unwrap();
    let status_of = |sshd: &Sshd| {
        let (key, user) = (sshd.path("client_key"), sshd::user());
        let config = format!(
            "HostName 127.0.0.1\nHostKeyAlias web\nPort {}\nIdentityFile {}\nUser {user}\nUserKnownHostsFile ~/known\n",
            sshd.port,
            key.display()
        );
        let printed = status(home.path(), &config, "", &[], "");
        drop(std::fs::remove_file(home.path().join("known")));
        printed
    };
    assert!(status_of(&sshd).contains("no node answers"));
    let printed = status_of(&impostor);
    assert!(printed.contains("has CHANGED") && printed.contains("known_hosts.txt"), "{printed}");
    assert!(!impostor.log().contains("Accepted"));
}
