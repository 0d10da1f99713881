//! Checks that `k3sup-rs` can log in whenever `ssh host` can, with the same keys. Each setup in a
//! table is tried with both programs against one real sshd.

use std::assert_matches;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use k3sup_rs_ssh::hostkey::HostKeyMode;
use k3sup_rs_ssh::{RemoteError, SshTarget};
use russh::keys::Algorithm;

use crate::support::prerequisites;
use crate::support::sshd::{Sshd, key, options, reach, save, user};

/// A setup of a user's keys and SSH configuration.
struct LoginCase {
    about: &'static str,
    /// The keys to generate, each as `NAME` or `NAME:TYPE`.
    keys: &'static [&'static str],
    /// The keys that sshd's certificate authority signs, with extra `ssh-keygen` arguments.
    signed: &'static [(&'static str, &'static [&'static str])],
    /// The keys that sshd authorizes.
    known: &'static [&'static str],
    /// The keys in the SSH agent, in order.
    agent: &'static [&'static str],
    /// The files to delete after the setup.
    gone: &'static [&'static str],
    /// The content of `~/.ssh/config`. `DIR` is the key directory.
    config: &'static str,
    gets_in: bool,
}

const DEFAULT_LOGIN: LoginCase = LoginCase {
    about: "",
    keys: &["id"],
    signed: &[],
    known: &[],
    agent: &[],
    gone: &[],
    config: "IdentityFile DIR/id",
    gets_in: true,
};

const LOGINS: &[LoginCase] = &[
    LoginCase { about: "an unauthorized key", gets_in: false, ..DEFAULT_LOGIN },
    LoginCase { about: "a certificate beside the key", signed: &[("id", &[])], ..DEFAULT_LOGIN },
    LoginCase {
        about: "an RSA key's certificate beside it",
        keys: &["id:rsa"],
        signed: &[("id", &[])],
        ..DEFAULT_LOGIN
    },
    LoginCase {
        about: "an expired certificate",
        signed: &[("id", &["-V", "-2d:-1d"])],
        gets_in: false,
        ..DEFAULT_LOGIN
    },
    LoginCase {
        about: "CertificateFile",
        keys: &["id", "other"],
        signed: &[("id", &[])],
        config: "IdentityFile DIR/other\nIdentityFile DIR/id\nCertificateFile DIR/id-cert.pub",
        ..DEFAULT_LOGIN
    },
    LoginCase {
        about: "CertificateFile, with the private key in the agent",
        signed: &[("id", &[])],
        agent: &["id"],
        gone: &["id", "id.pub"],
        config: "CertificateFile DIR/id-cert.pub",
        ..DEFAULT_LOGIN
    },
    LoginCase {
        about: "a certificate in the agent only",
        signed: &[("id", &[])],
        agent: &["id"],
        gone: &["id", "id.pub", "id-cert.pub"],
        config: "",
        ..DEFAULT_LOGIN
    },
    LoginCase {
        about: "seven keys in the agent, the named one last",
        keys: &["id", "a", "b", "c", "d", "e", "f"],
        known: &["id"],
        agent: &["a", "b", "c", "d", "e", "f", "id"],
        ..DEFAULT_LOGIN
    },
    LoginCase {
        about: "six keys in the agent, none of them named, the right one last",
        keys: &["id", "a", "b", "c", "d", "e"],
        known: &["id"],
        agent: &["a", "b", "c", "d", "e", "id"],
        config: "",
        ..DEFAULT_LOGIN
    },
    LoginCase {
        about: "the public half is named, the agent has the other",
        keys: &["id", "a", "b", "c", "d", "e", "f"],
        known: &["id"],
        agent: &["a", "b", "c", "d", "e", "f", "id"],
        gone: &["id"],
        config: "IdentityFile DIR/id.pub\nIdentitiesOnly yes",
        ..DEFAULT_LOGIN
    },
    LoginCase {
        about: "an encrypted key without its public half beside it, open in the agent",
        keys: &["id:locked"],
        known: &["id"],
        agent: &["id"],
        gone: &["id.pub"],
        config: "IdentityFile DIR/id\nIdentitiesOnly yes",
        ..DEFAULT_LOGIN
    },
    LoginCase {
        about: "Match canonical in a last pass that another host's file asks for",
        known: &["id"],
        config: "Match canonical\n  User nobody-here\nMatch all\n  IdentityFile DIR/id",
        gets_in: false,
        ..DEFAULT_LOGIN
    },
    LoginCase {
        about: "Match canonical in the last pass",
        known: &["id"],
        config: "Match canonical\n  IdentityFile DIR/id\nMatch final\n  ConnectTimeout 60",
        ..DEFAULT_LOGIN
    },
];

/// Generates the key `spec` in `dir`. RSA keys are slow to generate.
fn generate_key(dir: &Path, spec: &str) {
    let (name, kind) = spec.split_once(':').unwrap_or((spec, "ed25519"));
    let path = dir.join(name);
    if kind == "ed25519" {
        return save(&key(Algorithm::Ed25519), &path);
    }
    let (kind, passphrase) = if kind == "locked" { ("ed25519", "sesame") } else { (kind, "") };
    let mut keygen = Command::new("ssh-keygen");
    keygen.args(["-q", "-t", kind, "-N", passphrase, "-f"]).arg(&path);
    assert!(keygen.status().unwrap().success());
}

struct Agent(Child, PathBuf);

impl Agent {
    fn start(dir: &Path) -> Self {
        let socket = dir.join("agent");
        let mut agent = Command::new("ssh-agent");
        agent.arg("-D").arg("-a").arg(&socket).stdout(Stdio::null()).stderr(Stdio::null());
        let agent = Self(agent.spawn().unwrap(), socket);
        while !agent.1.exists() {
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        agent
    }

    /// Adds a key, and its certificate if there is one next to it.
    fn add(&self, dir: &Path, name: &str) {
        let (source, ask) = (dir.join("ask.source"), dir.join("ask"));
        std::fs::write(&source, "#!/bin/sh\necho sesame\n").unwrap();
        // A file that this process wrote could still be open in another test's child (`ETXTBSY`).
        assert!(Command::new("install").arg(source).arg(&ask).status().unwrap().success());
        let mut add = Command::new("ssh-add");
        add.env("SSH_AUTH_SOCK", &self.1)
            .env("SSH_ASKPASS", ask)
            .env("SSH_ASKPASS_REQUIRE", "force");
        let output = add.arg(dir.join(name)).stdin(Stdio::null()).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl LoginCase {
    /// Creates the keys and the configuration of this setup in `dir`.
    fn prepare(&self, dir: &Path, sshd: &Sshd) -> Option<Agent> {
        std::fs::create_dir(dir).unwrap();
        self.keys.iter().for_each(|spec| generate_key(dir, spec));
        for (name, more) in self.signed {
            let mut sign = Command::new("ssh-keygen");
            sign.arg("-q").arg("-s").arg(sshd.path("authority")).args(["-I", "me", "-n"]);
            sign.arg(user()).args(*more);
            assert!(sign.arg(dir.join(format!("{name}.pub"))).status().unwrap().success());
        }
        let mut known =
            std::fs::OpenOptions::new().append(true).open(sshd.path("authorized")).unwrap();
        for name in self.known {
            let public = std::fs::read_to_string(dir.join(format!("{name}.pub"))).unwrap();
            writeln!(known, "\n{}", public.trim()).unwrap();
        }
        let agent = (!self.agent.is_empty()).then(|| Agent::start(dir));
        for name in self.agent {
            agent.as_ref().unwrap().add(dir, name);
        }
        for name in self.gone {
            std::fs::remove_file(dir.join(name)).unwrap();
        }
        let socket = agent.as_ref().map_or("none".into(), |agent| agent.1.display().to_string());
        // Naming a nonexistent key file excludes the keys of the user who runs the test.
        let nothing =
            if self.config.contains("IdentityFile") { "" } else { "IdentityFile DIR/none\n" };
        let config = format!("IdentityAgent {socket}\n{nothing}{}\n", self.config);
        let config = config.replace("DIR", &dir.display().to_string());
        std::fs::write(dir.join("config"), config).unwrap();
        agent
    }
}

#[test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
fn logins_succeed_exactly_when_openssh_succeeds() {
    for program in ["ssh", "ssh-keygen", "ssh-agent", "ssh-add"] {
        prerequisites::program(program);
    }
    let authority = key(Algorithm::Ed25519);
    let prepare = |dir: &Path| save(&authority, &dir.join("authority"));
    // All hosts log in concurrently.
    let more = "TrustedUserCAKeys DIR/authority.pub\nMaxStartups 100";
    let client = key(Algorithm::Ed25519);
    let sshd = Sshd::with(more, "127.0.0.1", &client, prepare);
    let home = tempfile::tempdir().unwrap();
    let at = |name: &str| home.path().join(name);
    let (mut agents, mut config, mut inventory) = (Vec::new(), Vec::new(), Vec::new());
    for (number, login) in LOGINS.iter().enumerate() {
        let dir = at(&format!("keys{number}"));
        agents.push(login.prepare(&dir, &sshd));
        config
            .push(format!("Match originalhost way{number}\n  Include {}/config\n", dir.display()));
        inventory.push(format!("    way{number}:\n"));
    }
    config.push(format!(
        "Host *\n  HostName 127.0.0.1\n  Port {}\n  StrictHostKeyChecking accept-new\n  \
         UserKnownHostsFile {}\n  GlobalKnownHostsFile none\n",
        sshd.port,
        at("known").display()
    ));
    std::fs::create_dir(at(".ssh")).unwrap();
    std::fs::write(at(".ssh/config"), config.concat()).unwrap();
    let status = |hosts: &str| {
        std::fs::write(at("inventory.yaml"), format!("servers:\n  hosts:\n{hosts}")).unwrap();
        let mut status = Command::new(crate::support::BINARY);
        status.args(["status", "-i"]).arg(at("inventory.yaml")).env("HOME", home.path());
        for name in ["XDG_CONFIG_HOME", "XDG_STATE_HOME", "XDG_CACHE_HOME", "SSH_AUTH_SOCK"] {
            status.env_remove(name);
        }
        let printed = status.env("NO_COLOR", "1").stdin(Stdio::null()).output().unwrap();
        String::from_utf8_lossy(&printed.stderr).into_owned()
    };
    // The first login uploads the executor, and the others reuse it.
    status(&inventory[1]);
    let printed = status(&inventory.concat());
    for (number, login) in LOGINS.iter().enumerate() {
        let ours = printed.contains(&format!("way{number}: no node answers"));
        let mut ssh = Command::new("ssh");
        ssh.arg("-F")
            .arg(at(".ssh/config"))
            .args(["-o", "BatchMode=yes"])
            .env_remove("SSH_AUTH_SOCK");
        ssh.arg(format!("way{number}")).arg("true").stdin(Stdio::null());
        let theirs = ssh.output().unwrap().status.success();
        assert_eq!((ours, theirs), (login.gets_in, login.gets_in), "{}: {printed}", login.about);
    }
}

#[tokio::test]
#[ignore = "needs OpenSSH: run `cargo xtask test`"]
async fn a_fips_server_with_only_nist_curves_is_supported() {
    for curve in ["ecdh-sha2-nistp256", "ecdh-sha2-nistp384", "ecdh-sha2-nistp521"] {
        let sshd = Sshd::start(&format!("KexAlgorithms {curve}"));
        let options = options(&sshd.path("known"), HostKeyMode::AcceptNew, "/bin/true");
        let error = reach(sshd.target(), None, &options).await.err().unwrap();
        assert_matches!(error, RemoteError::Executor { .. }, "{curve}: {error:?}");
    }
}

#[tokio::test]
async fn a_source_address_penalty_is_reported() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        // OpenSSH sends this line while `PerSourcePenalties` apply.
        let (mut client, _) = listener.accept().await.unwrap();
        let printed =
            tokio::io::AsyncWriteExt::write_all(&mut client, b"Not allowed at this time\r\n");
        printed.await.unwrap();
    });
    let home = tempfile::tempdir().unwrap();
    let options = options(&home.path().join("known"), HostKeyMode::AcceptNew, "/bin/true");
    let target = SshTarget { port, ..SshTarget::new("127.0.0.1", "nobody") };
    let error = reach(target, None, &options).await.err().unwrap();
    let RemoteError::Unreachable { message, hint } = error else { panic!("{error:?}") };
    assert!(message.contains("`Not allowed at this time`"), "{message}");
    assert!(hint.unwrap().contains("PerSourcePenaltyExemptList"));
}
