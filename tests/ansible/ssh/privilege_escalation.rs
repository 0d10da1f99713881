//! Privilege escalation with the real sudo and doas over a real sshd. The tests need root.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use k3sup_rs_protocol::{Change, ChangeResult, CommandSpec, FileContent, Read, ReadResult};
use k3sup_rs_ssh::hostkey::HostKeyMode;
use k3sup_rs_ssh::{Become, Method, RemoteError, Session, SshTarget};

use crate::support::prerequisites;
use crate::support::sshd::{Sshd, options, reach, status};

/// A counter that gives each test user a unique name.
static USER_COUNT: AtomicU32 = AtomicU32::new(0);

/// A temporary local user with a password and sudo or doas rules, removed on drop.
struct TestUser {
    name: String,
}

impl TestUser {
    const PASSWORD: &str = "cAnary-5417 pass'word";

    /// Adds a user to this machine.
    fn new() -> Self {
        prerequisites::disposable_machine();
        let number = USER_COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("k3sup-test-{}-{number}", std::process::id());
        let made = Command::new("useradd").args(["-m", "-s", "/bin/sh", &name]).status().unwrap();
        assert!(made.success());
        let test_user = Self { name };
        let mut chpasswd = Command::new("chpasswd").stdin(Stdio::piped()).spawn().unwrap();
        let line = format!("{}:{}\n", test_user.name, Self::PASSWORD);
        chpasswd.stdin.take().unwrap().write_all(line.as_bytes()).unwrap();
        assert!(chpasswd.wait().unwrap().success());
        test_user
    }

    fn sudoers(&self) -> PathBuf {
        Path::new("/etc/sudoers.d").join(&self.name)
    }

    /// Writes the user's sudoers rules. `WHO` is replaced with the user name.
    fn set_sudo_rules(&self, rules: &str) {
        let rules = rules.replace("WHO", &self.name) + "\n";
        std::fs::write(self.sudoers(), rules).unwrap();
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o440);
        std::fs::set_permissions(self.sudoers(), mode).unwrap();
    }
}

impl Drop for TestUser {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(self.sudoers());
        if let Ok(id) = Command::new("id").args(["-u", &self.name]).output() {
            let id = String::from_utf8_lossy(&id.stdout);
            let _ = std::fs::remove_dir_all(format!("/var/tmp/k3sup-rs-{}-shared", id.trim()));
        }
        let _ =
            Command::new("userdel").args(["-r", "-f", &self.name]).stderr(Stdio::null()).status();
    }
}

/// A background thread that continuously searches all command lines and environments for the
/// password.
struct PasswordLeakScanner {
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<Vec<String>>>,
}

impl PasswordLeakScanner {
    fn start() -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let mut found = Vec::new();
            while !stopped.load(Ordering::Relaxed) {
                for entry in std::fs::read_dir("/proc").unwrap().flatten() {
                    for file in ["cmdline", "environ"] {
                        let text = std::fs::read(entry.path().join(file)).unwrap_or_default();
                        if String::from_utf8_lossy(&text).contains("cAnary-5417") {
                            found.push(format!("{}/{file}", entry.path().display()));
                        }
                    }
                }
                std::thread::sleep(std::time::Duration::from_millis(2));
            }
            found
        });
        Self { stop, thread: Some(thread) }
    }

    fn found(mut self) -> Vec<String> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().unwrap().join().unwrap()
    }
}

/// Asserts that the executor runs as root and that binary data reaches it unchanged.
async fn assert_runs_as_root(session: Result<Box<dyn Session>, RemoteError>, about: &str) {
    let mut session = session.unwrap_or_else(|error| panic!("{about}: {error:?}"));
    let argv = ["id", "-u"].map(str::to_owned).to_vec();
    let spec = CommandSpec { argv, timeout_ms: 20_000, ..CommandSpec::default() };
    let answers = session.read(vec![Read::Command(spec)]).await.unwrap();
    let [Ok(ReadResult::Output(output))] = answers.as_slice() else {
        panic!("{about}: {answers:?}")
    };
    assert_eq!(&output.stdout[..], b"0\n", "{about}");
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    let bytes: Vec<u8> = (0..=255).cycle().take(1 << 20).collect();
    let put = Change::PutFile {
        path: path.to_str().unwrap().to_owned(),
        content: FileContent::Bytes(bytes.clone().into()),
        mode: 0o600,
        owner: None,
        group: None,
        backup: false,
        validate: Vec::new(),
    };
    assert_eq!(session.change(vec![put]).await.unwrap(), [Ok(ChangeResult::Ok)], "{about}");
    assert!(std::fs::read(&path).unwrap() == bytes, "{about}: the file content differs");
}

/// Returns the message and the hint of a failed privilege escalation.
fn refused(session: Result<Box<dyn Session>, RemoteError>, about: &str) -> String {
    match session.err().unwrap() {
        RemoteError::Become { message, hint } => format!("{message} ({})", hint.unwrap()),
        other => panic!("{about}: {other:?}"),
    }
}

fn root(method: Method, password: Option<&str>) -> Become {
    Become { password: password.map(Into::into), method, ..Become::new("root") }
}

#[tokio::test]
#[ignore = "needs root and OpenSSH: run `cargo xtask test`"]
async fn sudo_works_with_all_tty_and_password_settings() {
    prerequisites::program("sudo");
    let (sshd, test_user) = (Sshd::start(""), TestUser::new());
    let executor = crate::support::BINARY;
    let options = options(&sshd.path("known"), HostKeyMode::AcceptNew, executor);
    let ask = async |password: Option<&str>| {
        let target = SshTarget { user: test_user.name.clone(), ..sshd.target() };
        reach(target, Some(root(Method::Sudo, password)), &options).await
    };
    let watch = PasswordLeakScanner::start();
    let right = Some(TestUser::PASSWORD);
    let mut printed = Vec::new();
    let all = "WHO ALL=(ALL) ALL\nDefaults:WHO timestamp_timeout=0";
    for more in ["!requiretty", "requiretty", "use_pty", "requiretty, use_pty", "passwd_tries=1"] {
        test_user.set_sudo_rules(&format!("WHO ALL=(ALL) NOPASSWD: ALL\nDefaults:WHO {more}"));
        assert_runs_as_root(ask(None).await, more).await;
        assert_runs_as_root(ask(right).await, more).await;
        test_user.set_sudo_rules(&format!("{all}\nDefaults:WHO {more}"));
        assert_runs_as_root(ask(right).await, more).await;
        let wrong = refused(ask(Some("guess")).await, more);
        assert!(wrong.contains("does not accept the password"), "{more}: {wrong}");
        let none = refused(ask(None).await, more);
        assert!(none.contains("-K"), "{more}: {none}");
        printed.extend([wrong, none]);
    }
    test_user.set_sudo_rules("");
    let stranger = refused(ask(right).await, "not in sudoers");
    assert!(!stranger.contains("does not accept") && stranger.contains("sudo"), "{stranger}");
    assert_eq!(watch.found(), Vec::<String>::new());
    let printed = printed.concat() + &stranger + &sshd.log();
    assert!(!printed.contains("cAnary-5417"), "{printed}");
}

#[tokio::test]
#[ignore = "needs root and OpenSSH: run `cargo xtask test`"]
async fn missing_sudo_is_reported() {
    let test_user = TestUser::new();
    let bin = tempfile::tempdir().unwrap();
    std::fs::set_permissions(bin.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))
        .unwrap();
    for program in
        ["sh", "sha256sum", "id", "uname", "gzip", "mkdir", "chmod", "mv", "find", "rm", "cat"]
    {
        std::os::unix::fs::symlink(prerequisites::program(program), bin.path().join(program))
            .unwrap();
    }
    let path = format!("SetEnv PATH={}", bin.path().display());
    let sshd = Sshd::start(&path);
    let executor = crate::support::BINARY;
    let options = options(&sshd.path("known"), HostKeyMode::AcceptNew, executor);
    let target = SshTarget { user: test_user.name.clone(), ..sshd.target() };
    let error = reach(target, Some(root(Method::Sudo, None)), &options).await;
    let printed = refused(error, "no sudo");
    assert!(printed.contains("not found") && printed.contains("install sudo"), "{printed}");
}

/// A guard that removes `doas.conf` on drop.
struct DoasConfigGuard<'a>(&'a Path);

impl Drop for DoasConfigGuard<'_> {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(self.0);
    }
}

#[tokio::test]
#[ignore = "needs root and OpenSSH: run `cargo xtask test`"]
async fn doas_works_with_and_without_a_password() {
    let rules = Path::new("/etc/doas.conf");
    prerequisites::program("doas");
    assert!(!rules.exists(), "this test writes {}: move the existing one away", rules.display());
    let (sshd, test_user) = (Sshd::start(""), TestUser::new());
    let rules = DoasConfigGuard(rules);
    let executor = crate::support::BINARY;
    let options = options(&sshd.path("known"), HostKeyMode::AcceptNew, executor);
    let ask = async |password: Option<&str>| {
        let target = SshTarget { user: test_user.name.clone(), ..sshd.target() };
        reach(target, Some(root(Method::Doas, password)), &options).await
    };
    let watch = PasswordLeakScanner::start();
    std::fs::write(rules.0, format!("permit nopass {} as root\n", test_user.name)).unwrap();
    assert_runs_as_root(ask(None).await, "nopass").await;
    assert_runs_as_root(ask(Some(TestUser::PASSWORD)).await, "nopass with a password").await;
    std::fs::write(rules.0, format!("permit {} as root\n", test_user.name)).unwrap();
    assert_runs_as_root(ask(Some(TestUser::PASSWORD)).await, "password").await;
    let wrong = refused(ask(Some("guess")).await, "wrong");
    assert!(wrong.contains("does not accept the password"), "{wrong}");
    let none = refused(ask(None).await, "none");
    assert!(none.contains("-K"), "{none}");
    assert_eq!(watch.found(), Vec::<String>::new());
}

#[test]
#[ignore = "needs root and OpenSSH: run `cargo xtask test`"]
fn passwords_are_asked_for_on_the_command_line() {
    prerequisites::program("sudo");
    let (sshd, test_user) = (Sshd::start(""), TestUser::new());
    test_user.set_sudo_rules("WHO ALL=(ALL) ALL\nDefaults:WHO timestamp_timeout=0");
    let home = tempfile::tempdir().unwrap();
    let config = format!(
        "Host web\n  HostName 127.0.0.1\n  Port {}\n  IdentityFile {}\n  User {}\n  \
         UserKnownHostsFile ~/known\n",
        sshd.port,
        sshd.path("client_key").display(),
        test_user.name
    );
    let become_ = "      ansible_become: true\n";
    let watch = PasswordLeakScanner::start();
    let ask = |input: &str| status(home.path(), &config, become_, &["-K"], input);
    let right = ask(&format!("{}\n", TestUser::PASSWORD));
    assert!(right.contains("one: no node answers"), "{right}");
    let wrong = ask("guess\n");
    assert!(wrong.contains("does not accept the password to become root"), "{wrong}");

    let none = status(home.path(), &config, become_, &[], "");
    assert!(none.contains("cannot become root"), "{none}");
    assert_eq!(watch.found(), Vec::<String>::new());
}

/// Plays that log in as FIRST, who may become any user, and as SECOND, who may not.
const TWO_LOGINS: &str = r#"
- hosts: all
  remote_user: FIRST
  tasks:
    - {stat: {path: ~SECOND/own/file}, failed_when: false}
    - become: true
      become_user: SECOND
      block:
        - {file: {path: ~/own, state: directory, mode: "0700"}, notify: tell}
        - {copy: {dest: ~/own/file, content: theirs}}
    - {slurp: {src: ~SECOND/own/file}, register: denied, ignore_errors: true}
    - {slurp: {src: ~SECOND/own/file}, register: read, become: true}
    - {user: {name: FIRST, groups: SECOND, append: true}, become: true}
    - meta: reset_connection
    - {command: id -Gn, register: own}
    - assert: {that: [denied is failed, read.content | b64decode == 'theirs', "'SECOND' in own.stdout"]}
  handlers:
    - {name: tell, debug: {msg: "told {{ ansible_user_id }}"}}
- hosts: all
  vars: {ansible_user: SECOND}
  tasks:
    - {command: id -un, register: who}
    - assert: {that: [who.stdout == 'SECOND', ansible_user_id == 'SECOND']}
"#;

/// A play that never runs as root.
const NO_ROOT: &str = r#"
- hosts: all
  remote_user: SECOND
  tasks:
    - {copy: {dest: ~/plain, content: mine}, notify: tell}
  handlers:
    - {name: tell, debug: {msg: "told {{ ansible_user_id }}"}}
"#;

#[test]
#[ignore = "needs root and OpenSSH: run `cargo xtask test`"]
fn plays_log_in_and_work_as_the_users_that_they_name() {
    prerequisites::program("sudo");
    let _local_host = crate::support::reserve_local_host();
    let (sshd, second, first) = (Sshd::start(""), TestUser::new(), TestUser::new());
    first.set_sudo_rules("WHO ALL=(ALL) NOPASSWD: ALL");
    let lab = crate::support::Lab::new(0, 0);
    let inventory = format!(
        "web ansible_host=127.0.0.1 ansible_port={} ansible_private_key_file={} \
         ansible_ssh_common_args='-F none -o UserKnownHostsFile={}'\n",
        sshd.port,
        sshd.path("client_key").display(),
        sshd.path("learned").display()
    );
    std::fs::write(lab.dir.path().join("hosts.ini"), inventory).unwrap();
    for (playbook, test_user) in [(TWO_LOGINS, &first), (NO_ROOT, &second)] {
        let playbook = playbook.replace("FIRST", &first.name).replace("SECOND", &second.name);
        std::fs::write(lab.dir.path().join("play.yml"), playbook).unwrap();
        let printed = lab.ok(["play", "play.yml", "-i", "hosts.ini"]);
        assert!(printed.contains(&format!("told {}", test_user.name)), "{printed}");
    }
}

#[tokio::test]
#[ignore = "needs root and OpenSSH: run `cargo xtask test`"]
async fn su_asks_for_the_password_of_the_target_user() {
    let (sshd, login_user, target_user) = (Sshd::start(""), TestUser::new(), TestUser::new());
    let options = options(&sshd.path("known"), HostKeyMode::AcceptNew, crate::support::BINARY);
    let ask = async |password: Option<&str>| {
        let target = SshTarget { user: login_user.name.clone(), ..sshd.target() };
        let escalation = Become { user: target_user.name.clone(), ..root(Method::Su, password) };
        reach(target, Some(escalation), &options).await
    };
    let mut session = ask(Some(TestUser::PASSWORD)).await.unwrap();
    let argv = ["id", "-un"].map(str::to_owned).to_vec();
    let spec = CommandSpec { argv, timeout_ms: 20_000, ..CommandSpec::default() };
    let answers = session.read(vec![Read::Command(spec)]).await.unwrap();
    let [Ok(ReadResult::Output(output))] = answers.as_slice() else { panic!("{answers:?}") };
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), target_user.name);
    assert!(refused(ask(Some("guess")).await, "wrong").contains("does not accept the password"));
    assert!(refused(ask(None).await, "none").contains("-K"));
}
