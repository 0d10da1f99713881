//! Tests of `connection: local` and executor startup, with shell scripts standing in for the
//! executor and sudo.

use std::assert_matches;
use std::path::{Path, PathBuf};

use super::*;

/// Creates a script through a child process. If this process had it open for writing, another test's
/// child could inherit the descriptor, and the script would fail to start with `ETXTBSY`.
fn script(path: &Path, text: &str) -> PathBuf {
    let source = path.with_extension("source");
    std::fs::write(&source, format!("#!/bin/sh\n{text}\n")).unwrap();
    assert!(
        std::process::Command::new("install").arg(source).arg(path).status().unwrap().success()
    );
    path.to_owned()
}

async fn local(executor: &Path, escalation: Option<Become>) -> Result<(), RemoteError> {
    let target = Target { name: "here".to_owned(), connection: Connection::Local, escalation };
    let options =
        ConnectOptions { executor: Executor::from_path(executor), ..ConnectOptions::new() };
    connect(&target, &options, &|_| {}).await.map(drop)
}

#[tokio::test]
async fn non_executor_program_gives_a_clear_error() {
    let dir = tempfile::tempdir().unwrap();
    let silent = script(&dir.path().join("silent"), "exit 3");
    let error = local(&silent, None).await.unwrap_err();
    assert_matches!(&error, RemoteError::Executor { message, .. } if message.contains("exited immediately"));
    let noisy = script(&dir.path().join("noisy"), "echo hello; printf '\\033[31mred' >&2; exit 1");
    let error = local(&noisy, None).await.unwrap_err();
    assert!(error.to_string().ends_with(": [31mred"), "{error}");
    let error = local(&dir.path().join("none"), None).await.unwrap_err();
    assert_matches!(error, RemoteError::Executor { .. });
}

#[tokio::test]
async fn another_protocol_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    // The marker is the third argument; then a Welcome (variant 0) of protocol 99, version "x".
    let text = r#"printf '%s\n' "$3"; printf '\000\000\000\004\000\143\001x'; cat >/dev/null"#;
    let other = script(&dir.path().join("other"), text);
    let error = local(&other, None).await.unwrap_err();
    assert!(error.to_string().contains("speaks protocol 99"), "{error}");
}

fn mode_with_password() -> LaunchMode {
    let password = Some("pass word".into());
    LaunchMode::from_become(Some(&Become { password, ..Become::new("root") })).unwrap()
}

/// Starts a stand-in for sudo, which consumes its own arguments up to `--` and then runs the
/// program.
fn sudo(dir: &Path, before: &str) -> Pipe {
    let way = mode_with_password();
    let start = LaunchToken { nonce: "abc".to_owned(), sha256: None };
    let text = format!(
        "while [ \"$1\" != -- ]; do [ \"$1\" = -p ] && p=$2; shift; done; shift\n{before}\nexec \"$@\""
    );
    let sudo = script(&dir.join("sudo"), &text);
    let executor = script(&dir.join("executor"), "printf '%s\\n' \"$3\"; cat >&2");
    let mut argv = way.argv(executor.to_str().unwrap(), &start);
    argv[0] = sudo.to_str().unwrap().to_owned();
    local::run(&argv).unwrap()
}

async fn run_with_sudo(before: &str) -> Result<Option<String>, RemoteError> {
    let dir = tempfile::tempdir().unwrap();
    let mut pipe = sudo(dir.path(), before);
    let way = mode_with_password();
    let start = LaunchToken { nonce: "abc".to_owned(), sha256: None };
    match escalation::first_line(&mut pipe, &way, &start).await {
        Ok(None) => Err(escalation::launch_error(&mut pipe, &way, &start).await),
        other => other,
    }
}

#[tokio::test]
async fn a_password_is_given_when_it_is_asked_for() {
    let right = "printf %s \"$p\" >&2; read -r word; [ \"$word\" = 'pass word' ] || exit 1";
    assert_eq!(run_with_sudo(right).await.unwrap().unwrap(), "k3sup-rs abc ready");
    assert_eq!(run_with_sudo(":").await.unwrap().unwrap(), "k3sup-rs abc ready");
}

#[tokio::test]
async fn a_binary_that_does_not_fit_is_not_blamed_on_sudo_or_a_mount() {
    for (output, status, expected) in [
        ("sh: 1: exec: /c/k3sup-rs-0: Exec format error", 126, "architecture"),
        ("sudo: unable to execute /c/k3sup-rs-0: Exec format error", 1, "architecture"),
        ("/c/k3sup-rs-0: /c/k3sup-rs-0: cannot execute binary file", 126, "architecture"),
        ("/c/k3sup-rs-0: 1: Syntax error: word unexpected", 2, "architecture"),
        ("/c/k3sup-rs-0: /lib/libc.so.6: version `GLIBC_2.34' not found", 1, "too old"),
        ("sh: 1: exec: /c/k3sup-rs-0: Permission denied", 126, "not permitted"),
        ("sudo: /etc/sudoers: syntax error", 1, "cannot become"),
    ] {
        let script = format!("echo {} >&2; exit {status}", shell_words::quote(output));
        let error = run_with_sudo(&script).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{output}: {error}");
    }
}

#[tokio::test]
async fn a_wrong_password_is_given_once_only() {
    let wrong = "printf %s \"$p\" >&2; read -r one; echo 'Sorry, try again.' >&2; \
                 printf %s \"$p\" >&2; read -r two; echo \"$two\" >&2; exit 1";
    let error = run_with_sudo(wrong).await.unwrap_err();
    assert_matches!(&error, RemoteError::Become { message, .. } if message.contains("does not accept"));
}

#[tokio::test]
async fn sudo_refusal_includes_its_message() {
    let refused = "echo 'sudo: a password is required' >&2; exit 1";
    let RemoteError::Become { message, hint } = run_with_sudo(refused).await.unwrap_err() else {
        panic!("not a refusal of sudo")
    };
    assert!(message.contains("a password is required"), "{message}");
    assert!(hint.unwrap().contains("configuration"));
}

#[test]
fn names_of_users_are_never_options() {
    for user in ["", "-u", "a b", "root;id", "$(id)"] {
        let other = Become::new(user);
        assert!(LaunchMode::from_become(Some(&other)).is_err(), "{user:?}");
    }
}

#[test]
fn become_exe_and_become_flags_change_the_command_line() {
    let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
    let token = LaunchToken { nonce: "abc".to_owned(), sha256: None };
    for (method, password, program, flags, expected) in [
        (Method::Sudo, None, "", "", "sudo -n -H -u app --"),
        (Method::Sudo, None, "/opt/sudo", "-i", "/opt/sudo -i -n -u app --"),
        (Method::Sudo, Some("x"), "", "-En -n", "sudo -E -S -p k3sup-rs abc password: -u app --"),
        (Method::Doas, None, "", "-a style", "doas -a style -n -u app --"),
        (
            Method::Su,
            None,
            "sudo su -",
            "-s /bin/sh",
            r#"sudo su - -s /bin/sh -c exec "$0" "$@" app --"#,
        ),
    ] {
        let settings = Become { method, password: password.map(Into::into), ..Become::new("app") };
        let command = BecomeCommand { program: words(program), flags: words(flags) };
        let mode = LaunchMode::from_become(Some(&settings)).unwrap().using(&command);
        let line = mode.argv("EXECUTOR", &token).join(" ");
        assert_eq!(line.split_once(" EXECUTOR").unwrap().0, expected);
    }
}

#[tokio::test]
async fn su_gets_the_password_at_a_prompt_in_any_language() {
    let dir = tempfile::tempdir().unwrap();
    let text = "printf 'Mot de passe : ' >&2; read -r word\n\
                [ \"$word\" = right ] || { echo 'su: Authentication failure' >&2; exit 1; }\n\
                line=$2; shift 4; exec sh -c \"$line\" \"$@\"";
    let su = script(&dir.path().join("su"), text);
    let executor = script(&dir.path().join("executor"), "printf '%s\\n' \"$3\"; cat >&2");
    let command = BecomeCommand { program: vec![su.display().to_string()], flags: Vec::new() };
    let token = LaunchToken { nonce: "abc".to_owned(), sha256: None };
    for (password, expected) in [
        (Some("right"), "k3sup-rs abc ready"),
        (Some("wrong"), "su does not accept the password to become app"),
        (None, "cannot become app: su requires a password"),
    ] {
        let password = password.map(Into::into);
        let settings = Become { method: Method::Su, password, ..Become::new("app") };
        let mode = LaunchMode::from_become(Some(&settings)).unwrap().using(&command);
        let mut pipe = local::run(&mode.argv(executor.to_str().unwrap(), &token)).unwrap();
        let outcome = match escalation::first_line(&mut pipe, &mode, &token).await {
            Ok(Some(line)) => line,
            Ok(None) => escalation::launch_error(&mut pipe, &mode, &token).await.to_string(),
            Err(error) => error.to_string(),
        };
        assert_eq!(outcome, expected);
    }
}
