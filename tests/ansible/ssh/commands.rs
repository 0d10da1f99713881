//! The options of `ssh_config` that run commands or bind sockets, compared with OpenSSH.

use std::assert_matches;
use std::path::Path;
use std::process::{Command, Stdio};

use k3sup_rs_ssh::config::{LocalUser, Settings, SshConfig};
use k3sup_rs_ssh::hostkey::HostKeyMode;
use k3sup_rs_ssh::{
    BecomeCommand, ConnectOptions, Connection, RemoteError, Route, SshTarget, Target, Tunnel,
};
use tokio::io::AsyncReadExt as _;

use crate::support::sshd::{self, Sshd};
use crate::support::{BINARY, prerequisites, shown, wait_for};

/// Records its arguments, and relays its streams to the server.
const RELAY: &str =
    "printf '<%s>' \"$@\" >> DIR/calls\nexec ssh -F DIR/plain -W 127.0.0.1:PORT gate";

/// Records its arguments, and prints the server's key. OpenSSH's releases differ in the `%H` of the
/// first call.
const KEYS: &str = "[ $1 = ORDER ] && shift 2\nprintf '<%s>' \"$@\" >> DIR/calls\ncat DIR/known";

const PASS_SOCKET: &str = "import socket\nserver = socket.create_connection(('127.0.0.1', PORT))\n\
    socket.send_fds(socket.socket(fileno=1), [b'0'], [server.fileno()])";

const DEFAULTS: &str = "Host *\nHostName 127.0.0.1\nPort PORT\nIdentityFile DIR/client_key\n\
    IdentityAgent none\nHostKeyAlias alias\nUserKnownHostsFile DIR/known\nBatchMode yes\n\
    GlobalKnownHostsFile /dev/null\nStrictHostKeyChecking yes\nConnectTimeout 120\n";

/// Options for the host `web`, and a part of the error if the login fails.
const CASES: &[(&str, Option<&str>)] = &[
    ("HostName In.Invalid\nProxyCommand sh DIR/relay %h %n %p %r %k %% 'a  b' \"c\\\"\" # d", None),
    ("ProxyJump gate\nHost gate\nProxyCommand sh DIR/relay %n", None),
    ("Match exec \"test %n = web\"\nProxyCommand sh DIR/relay matched", None),
    ("ProxyCommand python3 DIR/pass\nProxyUseFdpass yes", None),
    ("ProxyCommand true\nProxyUseFdpass yes", Some("passed no socket")),
    ("ProxyCommand sh -c 'echo token expired >&2; exit 3'", Some(":2) printed: token expired")),
    ("ProxyCommand DIR/no-such-program", Some("no-such-program")),
    (
        "UserKnownHostsFile /dev/null\nKnownHostsCommand /bin/sh DIR/keys %I %H %t %f %K '%h %C'",
        None,
    ),
    ("UserKnownHostsFile /dev/null\nKnownHostsCommand /bin/true", Some("is not known")),
    ("KnownHostsCommand /bin/false", Some("exit status: 1")),
    ("RevokedHostKeys DIR/client_key.pub", None),
    ("RevokedHostKeys DIR/client_key.krl", None),
    ("RevokedHostKeys DIR/host_key.pub", Some("REVOKED")),
    ("RevokedHostKeys DIR/host_key.krl", Some("REVOKED")),
    ("RevokedHostKeys DIR/missing", Some("No such file")),
    ("RevokedHostKeys DIR/plain", Some("line 1 is not a public key")),
    ("BindAddress 127.0.0.9", None),
    ("BindInterface lo", None),
    ("BindInterface missing0", Some("BindInterface missing0")),
];

fn write(sshd: &Sshd, name: &str, text: &str) {
    let text = text.replace("PORT", &sshd.port.to_string());
    std::fs::write(sshd.path(name), text.replace("DIR", sshd.dir.path().to_str().unwrap()))
        .unwrap();
}

fn server(more: &str) -> Sshd {
    let sshd = Sshd::start(&format!("SetEnv XDG_CACHE_HOME=DIR/cache\n{more}"));
    for (name, text) in
        [("relay", RELAY), ("keys", KEYS), ("pass", PASS_SOCKET), ("plain", DEFAULTS)]
    {
        write(&sshd, name, text);
    }
    std::fs::write(sshd.path("known"), format!("alias {}\n", sshd.host_key())).unwrap();
    sshd
}

/// Writes the file `client` with `case`, and resolves `web`. The executor is a dummy.
fn configure(sshd: &Sshd, case: &str) -> (SshTarget, Route, ConnectOptions) {
    write(sshd, "client", &format!("Host web\n{case}\n{DEFAULTS}"));
    let config = SshConfig::read(LocalUser::current(), sshd.path("client").to_str()).unwrap();
    let (target, route) = config.route("web", Settings::default()).unwrap();
    (target, route, sshd::options(&sshd.path("known"), HostKeyMode::Yes, "/bin/true"))
}

#[tokio::test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
async fn logins_and_the_arguments_of_commands_match_openssh() {
    let sshd = server("");
    for key in ["host_key", "client_key"] {
        let mut keygen = Command::new(prerequisites::program("ssh-keygen"));
        keygen.args(["-qkf", &format!("{key}.krl"), &format!("{key}.pub")]);
        assert!(keygen.current_dir(&sshd.dir).status().unwrap().success());
    }
    let take_calls = || {
        let calls = std::fs::read_to_string(sshd.path("calls")).unwrap_or_default();
        write(&sshd, "calls", "");
        calls
    };
    for (case, failure) in CASES {
        let (ssh, route, options) = configure(&sshd, case);
        let connection = Connection::Ssh(ssh);
        let target = Target { name: "web".to_owned(), connection, escalation: None };
        let command = BecomeCommand::default();
        let ours = k3sup_rs_ssh::connect_by(&target, &route, &command, &options, &|_| {}).await;
        let error = ours.err().unwrap();
        match failure {
            Some(part) => assert!(error.to_string().contains(part), "{case}: {error}"),
            None => assert_matches!(error, RemoteError::Executor { .. }, "{case}: {error}"),
        }
        let our_calls = take_calls();
        let mut ssh = tokio::process::Command::new("ssh");
        ssh.arg("-nF").arg(sshd.path("client")).args(["web", "true"]);
        let theirs = ssh.output().await.unwrap();
        assert_eq!(theirs.status.success(), failure.is_none(), "{case}: {}", shown(&theirs));
        assert_eq!(our_calls, take_calls(), "{case}");
    }
    let is_bound = |line: &&str| line.starts_with("Accepted") && line.contains("from 127.0.0.9");
    assert_eq!(sshd.log().lines().filter(is_bound).count(), 2);
}

#[tokio::test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
async fn a_port_is_forwarded_only_behind_a_proxy() {
    let open = async |sshd: &Sshd, case: &str| {
        let (target, route, options) = configure(sshd, case);
        Tunnel::open(target, route, options, ("127.0.0.1", sshd.port)).await
    };
    let (sshd, proxy) = (server(""), "ProxyCommand python3 DIR/pass\nProxyUseFdpass yes");
    assert!(open(&sshd, "").await.unwrap().is_none());
    let tunnel = open(&sshd, proxy).await.unwrap().unwrap();
    let mut stream = tokio::net::TcpStream::connect(tunnel.address()).await.unwrap();
    assert_eq!(&stream.read_u32().await.unwrap().to_be_bytes(), b"SSH-");
    let error = open(&server("AllowTcpForwarding no"), proxy).await.unwrap_err();
    assert!(error.to_string().contains("cannot forward a port"), "{error}");
}

/// Returns the command that runs `playbook` in `dir`, which is also the home directory.
fn play(dir: &Path, inventory: &str, playbook: &str) -> Command {
    std::fs::write(dir.join("hosts.yml"), inventory).unwrap();
    std::fs::write(dir.join("play.yml"), playbook).unwrap();
    let mut command = Command::new(BINARY);
    command.args(["play", "-i", "hosts.yml", "play.yml"]).current_dir(dir).stdin(Stdio::null());
    command.env_clear().env("HOME", dir).env("PATH", "/usr/bin:/bin");
    command
}

const SCRIPT_INVENTORY: &str = "all: {hosts: {web: {ansible_ssh_timeout: 600, \
    ansible_ssh_extra_args: -F none -o 'ProxyCommand sh proxy'}}}";

/// Returns whether the process `id` is gone or a zombie, which has no working directory.
fn has_ended(id: &str) -> bool {
    !Path::new(&format!("/proc/{id}/cwd")).exists()
}

#[test]
fn no_proxy_process_outlives_a_failed_or_killed_run() {
    for (last_step, is_killed) in [("wait", true), ("exec >&-; wait", false)] {
        let dir = tempfile::tempdir().unwrap();
        let script = "trap '' HUP TERM; sleep 600 >/dev/null & echo $$ $! > new; mv new ids";
        std::fs::write(dir.path().join("proxy"), format!("{script}; {last_step}")).unwrap();
        let mut command = play(dir.path(), SCRIPT_INVENTORY, "[{hosts: web, tasks: [ping: {}]}]");
        let mut run = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let ids = wait_for("the proxy", || std::fs::read_to_string(dir.path().join("ids")).ok());
        if is_killed {
            run.kill().unwrap();
        }
        assert!(!run.wait().unwrap().success());
        wait_for("the end of the proxy", || ids.split_whitespace().all(has_ended).then_some(()));
    }
}

#[test]
#[ignore = "needs Python: run `cargo xtask test`"]
fn a_proxy_can_prompt_on_the_terminal_and_leaves_no_orphan() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let script = "trap '' HUP; sleep 600 >/dev/null 2>&1 & echo $! > id; head -n 1 /dev/tty >&2";
    std::fs::write(at("proxy"), script).unwrap();
    std::fs::write(at("typed"), "123456\n").unwrap();
    let run = play(dir.path(), SCRIPT_INVENTORY, "[{hosts: web, tasks: [ping: {}]}]");
    let mut terminal = Command::new(prerequisites::program("python3"));
    terminal.args(["-c", "import pty, sys; pty.spawn(sys.argv[1:])", BINARY]).args(run.get_args());
    terminal.env_clear().envs(run.get_envs().map(|(name, value)| (name, value.unwrap())));
    terminal.current_dir(&dir).stdin(std::fs::File::open(at("typed")).unwrap());
    let printed = shown(&terminal.output().unwrap());
    assert!(printed.contains("printed: 123456"), "{printed}");
    let id = std::fs::read_to_string(at("id")).unwrap();
    wait_for("the end of the orphan", || has_ended(id.trim()).then_some(()));
}

const TRUST_INVENTORY: &str = r"
all:
  hosts:
    listed:
      ansible_ssh_common_args: -o 'ProxyCommand touch ran/{{ inventory_hostname }}'
    fact:
    play:
  children:
    templated:
      vars:
        ansible_ssh_common_args: -o 'ProxyCommand {{ program }} ran/%h'
";

const TRUST_PLAYBOOK: &str = r#"
- hosts: localhost
  gather_facts: false
  tasks:
    - {debug: {msg: touch}, register: r}
    - add_host: {name: added, ansible_ssh_args: -o 'ProxyCommand touch ran/%h'}
    - add_host: {name: 'a;b', ansible_ssh_args: -o 'ProxyCommand touch ran/%h'}
    - add_host: {name: result, ansible_ssh_args: "-o 'ProxyCommand {{ r.msg }} ran/%h'"}
    - add_host: {name: file, ansible_ssh_extra_args: "-F {{ r.msg }}"}
    - add_host: {name: indirect, groups: templated, program: "{{ r.msg }}"}
- hosts: fact
  gather_facts: false
  tasks:
    - set_fact: {ansible_ssh_args: "-o 'ProxyCommand {{ hostvars.localhost.r.msg }} ran/%h'"}
- hosts: play
  gather_facts: false
  vars: {ansible_ssh_extra_args: "-F {{ playbook_dir }}/touch"}
  tasks: [{ping: {}, ignore_unreachable: true}]
- hosts: all:!play
  gather_facts: false
  remote_user: other
  tasks: [ping: {}]
"#;

#[test]
fn only_the_users_own_text_supplies_a_command() {
    let _local_host = crate::support::reserve_local_host();
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    std::fs::create_dir(at("ran")).unwrap();
    std::fs::write(at("touch"), "ProxyCommand touch ran/%h").unwrap();
    let mut command = play(dir.path(), TRUST_INVENTORY, TRUST_PLAYBOOK);
    // No host is ever dialled directly.
    command.arg("--ssh-extra-args=-o ProxyCommand=false");
    let printed = shown(&command.output().unwrap());
    let mut ran: Vec<_> = at("ran").read_dir().unwrap().map(|it| it.unwrap().file_name()).collect();
    ran.sort();
    assert_eq!(ran, ["added", "listed", "play"], "{printed}");
    for host in ["a;b", "result", "file", "indirect", "fact"] {
        let is_refusal =
            |line: &str| line.contains(&format!("[{host}]")) && line.contains("not run");
        assert!(printed.lines().any(is_refusal), "{host}: {printed}");
    }
}

#[test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
fn unusual_logins_succeed_or_name_their_cause() {
    let sshd = server("TrustedUserCAKeys DIR/host_key.pub\nBanner DIR/banner");
    let inventory = "all: {hosts: {web: {ansible_ssh_common_args: -F DIR/client}}}";
    write(&sshd, "inventory.yaml", inventory);
    let log_in = |preparation: &str, options: &str, expected: &str| {
        let defaults = DEFAULTS.replace("client_key", "id");
        write(&sshd, "client", &format!("{options}\n{defaults}"));
        let script = format!(
            "sign() {{ ssh-keygen -qs host_key -I me -n $(id -un) \"$@\" id.pub; mv id-cert.pub signed; }}
             [ -e id ] || ssh-keygen -qt ed25519 -N '' -f id
             {preparation}; '{BINARY}' exec -i inventory.yaml -- expr 1200 + 34"
        );
        let mut shell = Command::new("sh");
        shell.args(["-c", &script]).env("HOME", sshd.dir.path()).current_dir(&sshd.dir);
        let output = shown(&shell.output().unwrap());
        assert!(output.contains(expected), "{output}");
    };
    let certificate = "CertificateFile DIR/signed";
    let preamble =
        format!("{certificate}\nProxyCommand sh -c 'seq -f %%0300g 30; exec python3 DIR/pipe'");
    write(
        &sshd,
        "pipe",
        "import socket, subprocess\nserver = socket.create_connection(('127.0.0.1', PORT))\n\
        subprocess.Popen('cat', stdin=server)\nsubprocess.run('cat', stdout=server)\nserver.shutdown(2)",
    );
    crate::scenarios![
        log_in("sign", "IdentityFile DIR/signed", "1234"),
        log_in("sign", &preamble, "1234"),
        log_in("sign -V -2d:-1d", certificate, "it has expired"),
        log_in(
            r"sign; printf 'Acc\350s\n' >banner",
            certificate,
            "banner or prompt that is not UTF-8"
        ),
    ];
}
