//! Starts the executor as the target user: directly, or through sudo or doas, with or without a
//! password.
//!
//! A password is sent over standard input or the channel's terminal, and only in response to a
//! prompt. sudo is given a prompt that cannot be guessed. The password is sent once: a second
//! prompt means that it was wrong, and a third failure could lock the account.

use k3sup_rs_cluster::protocol::COMMAND;
use k3sup_rs_core::secret::Secret;
use tokio::io::AsyncWriteExt as _;

use super::RemoteError;
use super::pipe::{Pipe, sanitize};
use super::prompt::{StartupEvent, read_marker_line};
use super::target::{Become, Method};

/// The privilege escalation with which the executor is started.
#[derive(Clone, Debug)]
pub(super) enum LaunchMode {
    /// Run as the login user.
    Direct,
    /// Run as another user.
    BecomeUser(TargetUser),
}

/// The user to become and the method to use.
#[derive(Clone, Debug)]
pub(super) struct TargetUser {
    pub(super) user: String,
    method: Method,
    /// The password. Without one, the program must not prompt.
    password: Option<Secret>,
    /// Whether the program requires a terminal.
    terminal: bool,
}

/// The values that identify one launch of the executor.
#[derive(Clone, Debug)]
pub(super) struct LaunchToken {
    /// An unguessable hex nonce.
    pub(super) nonce: String,
    /// The executor's hash, if it has been verified.
    pub(super) sha256: Option<String>,
}

impl LaunchToken {
    pub(super) fn new(sha256: Option<String>) -> Self {
        Self { nonce: format!("{:032x}", rand::random::<u128>()), sha256 }
    }

    /// Returns the line that the executor prints before its first frame.
    pub(super) fn marker(&self) -> String {
        format!("k3sup-rs {} ready", self.nonce)
    }

    /// Returns the password prompt that sudo is configured to use.
    pub(super) fn prompt(&self) -> String {
        format!("k3sup-rs {} password:", self.nonce)
    }
}

impl LaunchMode {
    /// Derives the escalation from the inventory's `become` settings.
    pub(super) fn from_become(escalation: Option<&Become>) -> Result<Self, RemoteError> {
        let Some(Become { user, password, method }) = escalation else { return Ok(Self::Direct) };
        // Accept only `useradd`'s grammar or a number, so that the name cannot become an option or
        // another argument.
        let is_valid = !user.is_empty()
            && !user.starts_with('-')
            && user.chars().all(|c| c.is_ascii_alphanumeric() || "_-.$".contains(c));
        if !is_valid {
            return Err(RemoteError::Become {
                message: format!("{user:?} is not a valid user name"),
                hint: Some(
                    "set become_user or ansible_become_user to a valid user name".to_owned(),
                ),
            });
        }
        Ok(Self::BecomeUser(TargetUser {
            user: user.clone(),
            method: *method,
            password: password.clone(),
            // doas reads a password only from a terminal.
            terminal: *method == Method::Doas && password.is_some(),
        }))
    }

    /// Adjusts the escalation for the control node: none is needed if this process already runs as
    /// the target user.
    pub(super) fn for_local(self) -> Self {
        let current_user = k3sup_rs_executor::user_name(rustix::process::geteuid().as_raw());
        if self.user() == Some(&current_user) { Self::Direct } else { self }
    }

    pub(super) fn is_direct(&self) -> bool {
        matches!(self, Self::Direct)
    }

    /// Returns the user to become.
    pub(super) fn user(&self) -> Option<&str> {
        self.settings().map(|settings| settings.user.as_str())
    }

    /// Returns whether the executor is started on a terminal.
    pub(super) fn on_terminal(&self) -> bool {
        self.settings().is_some_and(|settings| settings.terminal)
    }

    /// Returns whether a password prompt may appear before the executor's first output.
    pub(super) fn may_prompt(&self) -> bool {
        self.settings().is_some_and(|settings| settings.password.is_some())
    }

    /// Returns the same escalation with a terminal, if `output` shows an unmet demand for one
    /// (`requiretty` in sudoers(5)). The word "tty" appears in every translation of sudo's message.
    pub(super) fn with_terminal(&self, output: &str) -> Option<Self> {
        let settings = self.settings()?;
        let demanded = output.contains("tty") && output.contains(settings.program());
        let settings = TargetUser { terminal: true, ..settings.clone() };
        (demanded && !self.on_terminal()).then_some(Self::BecomeUser(settings))
    }

    fn settings(&self) -> Option<&TargetUser> {
        match self {
            Self::Direct => None,
            Self::BecomeUser(settings) => Some(settings),
        }
    }

    /// Returns the program and arguments that start the executor at `path`.
    pub(super) fn argv(&self, path: &str, launch_token: &LaunchToken) -> Vec<String> {
        let mut argv =
            self.settings().map(|settings| settings.argv(launch_token)).unwrap_or_default();
        let [host, marker] = COMMAND;
        argv.extend([path, host, marker, &launch_token.marker()].map(str::to_owned));
        if let Some(sha256) = &launch_token.sha256 {
            argv.extend(["--sha256".to_owned(), sha256.clone()]);
        }
        argv
    }
}

impl TargetUser {
    fn program(&self) -> &'static str {
        match self.method {
            Method::Sudo => "sudo",
            Method::Doas => "doas",
        }
    }

    /// Returns the arguments up to and including `--`. The executor's own arguments follow them.
    fn argv(&self, launch_token: &LaunchToken) -> Vec<String> {
        let prompt = launch_token.prompt();
        let command: &[&str] = match (self.method, &self.password) {
            (Method::Sudo, None) => &["sudo", "-n", "-H"],
            (Method::Sudo, Some(_)) => &["sudo", "-S", "-p", &prompt, "-H"],
            (Method::Doas, None) => &["doas", "-n"],
            (Method::Doas, Some(_)) => &["doas"],
        };
        let user_args = ["-u", &self.user, "--"];
        command.iter().chain(&user_args).map(|word| (*word).to_owned()).collect()
    }

    /// Returns the program's password prompt. doas does not allow a custom one.
    fn prompt(&self, launch_token: &LaunchToken) -> String {
        match self.method {
            Method::Sudo => launch_token.prompt(),
            Method::Doas => ") password: ".to_owned(),
        }
    }

    fn wrong_password(&self) -> RemoteError {
        RemoteError::Become {
            message: format!(
                "{} does not accept the password to become {}",
                self.program(),
                self.user
            ),
            hint: Some("the password was tried only once, to avoid locking the account".to_owned()),
        }
    }

    /// Builds the error for a refused escalation from the program's output.
    fn refusal(&self, text: &str) -> RemoteError {
        let program = self.program();
        let hint = if text.contains("not found") {
            format!(
                "install {program} on the host, set ansible_become_method, or log in as \
                     the target user"
            )
        } else if text.contains("tty") {
            format!("{program} requires a terminal, which is available only over SSH")
        } else if self.password.is_none() {
            format!(
                "provide a password (-K, ansible_become_password), or configure {program} not \
                 to require one"
            )
        } else {
            format!("check {program}'s configuration on the host, or log in as the target user")
        };
        RemoteError::Become {
            message: format!("cannot become {}: {text}", self.user),
            hint: Some(hint),
        }
    }
}

/// Returns the first line that a started process prints with the prefix `k3sup-rs NONCE`, or `None`
/// if it exits without one. Sends the password at the first prompt, and treats a second prompt as a
/// wrong password.
pub(super) async fn first_line(
    pipe: &mut Pipe,
    mode: &LaunchMode,
    launch_token: &LaunchToken,
) -> Result<Option<String>, RemoteError> {
    let connection_error = |error: std::io::Error| RemoteError::Unreachable {
        message: format!("lost the connection: {error}"),
        hint: None,
    };
    let Some(TargetUser { password: Some(password), .. }) = mode.settings() else {
        return read_marker_line(pipe, &launch_token.nonce, None)
            .await
            .map_err(connection_error)
            .map(StartupEvent::line);
    };
    let Some(settings) = mode.settings() else { return Ok(None) };
    let prompt = settings.prompt(launch_token);
    match read_marker_line(pipe, &launch_token.nonce, Some((&prompt, 1)))
        .await
        .map_err(connection_error)?
    {
        StartupEvent::Prompt => {}
        event => return Ok(event.line()),
    }
    let send_password = async {
        pipe.input.write_all(password.expose().as_bytes()).await?;
        pipe.input.write_all(b"\n").await?;
        pipe.input.flush().await
    };
    send_password.await.map_err(connection_error)?;
    match read_marker_line(pipe, &launch_token.nonce, Some((&prompt, 2)))
        .await
        .map_err(connection_error)?
    {
        StartupEvent::Prompt => Err(settings.wrong_password()),
        event => Ok(event.line()),
    }
}

/// Returns the process's output other than the executor's own lines and our password prompt.
pub(super) fn diagnostic_output(
    pipe: &Pipe,
    mode: &LaunchMode,
    launch_token: &LaunchToken,
) -> String {
    let mut text = pipe.stderr.borrow().text();
    if mode.on_terminal() {
        text = format!("{}\n{text}", pipe.preamble);
    }
    sanitize(&text.replace(&launch_token.prompt(), "\n"))
}

/// Builds the error for an executor that printed nothing in time, possibly because of an unexpected
/// prompt.
pub(super) fn timeout_error(
    name: &str,
    pipe: &Pipe,
    mode: &LaunchMode,
    launch_token: &LaunchToken,
    seconds: u64,
) -> RemoteError {
    let text = diagnostic_output(pipe, mode, launch_token);
    match mode.settings() {
        Some(settings) if !text.is_empty() => RemoteError::Become {
            message: format!(
                "{} on {name} is waiting at an unexpected prompt: {text}",
                settings.program()
            ),
            hint: Some("only password prompts are supported".to_owned()),
        },
        _ => RemoteError::Unreachable {
            message: format!("{name} did not start the executor within {seconds} s"),
            hint: None,
        },
    }
}

/// Builds the error for a failed launch from the process's output and exit status.
pub(super) async fn launch_error(
    pipe: &mut Pipe,
    mode: &LaunchMode,
    launch_token: &LaunchToken,
) -> RemoteError {
    let exited = pipe.stderr.wait_for(|output| output.status.is_some());
    // If no exit status arrives in time, continue without it.
    let _ = tokio::time::timeout(std::time::Duration::from_secs(2), exited).await;
    let status = pipe.stderr.borrow().status;
    let text = diagnostic_output(pipe, mode, launch_token);
    if let Some(settings) = mode.settings().filter(|settings| text.contains(settings.program())) {
        // If only one attempt is allowed, there is no second prompt.
        let wrong_password_messages =
            ["incorrect password", "Authentication failed", "Authorization failed"];
        if settings.password.is_some()
            && wrong_password_messages.iter().any(|phrase| text.contains(phrase))
        {
            return settings.wrong_password();
        }
        return settings.refusal(&text);
    }
    let (reason, hint) = match status {
        Some(126) => ("execution is not permitted", Some("is the file system mounted noexec?")),
        Some(127) => (
            "the binary or its loader was not found",
            Some("use a statically linked executor, which does not depend on the host's C library"),
        ),
        Some(_) | None => ("it exited immediately", None),
    };
    let text = if text.is_empty() { String::new() } else { format!(": {text}") };
    RemoteError::Executor {
        message: format!("the executor does not start: {reason}{text}"),
        hint: hint.map(str::to_owned),
    }
}
