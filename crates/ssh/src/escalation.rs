//! Starts the executor as the target user: directly, or through sudo, doas or su, with or
//! without a password.
//!
//! A password is sent over standard input or the channel's terminal, and only in response to a
//! prompt. sudo is given a prompt that cannot be guessed. The password is sent once: a second
//! prompt means that it was wrong, and a third failure could lock the account.

mod unloadable;

use k3sup_rs_core::secret::Secret;
use k3sup_rs_protocol::COMMAND;
use tokio::io::AsyncWriteExt as _;

use super::RemoteError;
use super::pipe::{Pipe, sanitize};
use super::prompt::{PasswordPrompt, StartupEvent, read_marker_line};
use super::target::{Become, BecomeCommand, Method};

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
    command: BecomeCommand,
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
            command: BecomeCommand::default(),
            password: password.clone(),
            // doas reads a password only from a terminal.
            terminal: *method == Method::Doas && password.is_some(),
        }))
    }

    /// Returns the same escalation with a custom command line.
    pub(super) fn using(mut self, command: &BecomeCommand) -> Self {
        if let Self::BecomeUser(settings) = &mut self {
            settings.command = command.clone();
        }
        self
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
        self.settings().is_some_and(TargetUser::may_prompt)
    }

    /// Returns the same escalation with a terminal, if `output` shows an unmet demand for one
    /// (`requiretty` in sudoers(5)).
    pub(super) fn with_terminal(&self, output: &str) -> Option<Self> {
        let settings = self.settings()?;
        let demanded = demands_terminal(output) && output.contains(settings.program());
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
        let mut argv = self.settings().map_or_default(|settings| settings.argv(launch_token));
        let [host, marker] = COMMAND;
        argv.extend([path, host, marker, &launch_token.marker()].map(str::to_owned));
        if let Some(sha256) = &launch_token.sha256 {
            argv.extend(["--sha256".to_owned(), sha256.clone()]);
        }
        argv
    }
}

/// Returns `flag` without the option that forbids a password prompt, or `None` if nothing remains.
fn allowing_prompts(flag: &str) -> Option<String> {
    let is_short = flag.strip_prefix('-').is_some_and(|it| it.chars().all(char::is_alphabetic));
    match flag {
        "-n" | "--non-interactive" => None,
        _ if is_short => Some(flag.replace('n', "")),
        _ => Some(flag.to_owned()),
    }
}

/// Returns whether `output` says that the program needs a terminal. The word "tty" appears in every
/// translation of sudo's message.
fn demands_terminal(output: &str) -> bool {
    output.contains("tty") || output.contains("terminal")
}

impl TargetUser {
    fn program(&self) -> &'static str {
        self.method.program()
    }

    /// Returns whether the program may ask for a password. su has no option that prevents it.
    fn may_prompt(&self) -> bool {
        self.password.is_some() || self.method == Method::Su
    }

    /// Returns the arguments up to and including `--`. The executor's own arguments follow them.
    fn argv(&self, launch_token: &LaunchToken) -> Vec<String> {
        let BecomeCommand { program, flags } = &self.command;
        let mut argv = program.clone();
        if argv.is_empty() {
            argv.push(self.program().to_owned());
        }
        match (self.method, &self.password) {
            (Method::Sudo | Method::Doas, Some(_)) => {
                argv.extend(flags.iter().filter_map(|flag| allowing_prompts(flag)));
            }
            _ => argv.extend_from_slice(flags),
        }
        let (prompt, user) = (launch_token.prompt(), self.user.as_str());
        let required: &[&str] = match (self.method, &self.password) {
            (Method::Sudo | Method::Doas, None) => &["-n"],
            (Method::Sudo, Some(_)) => &["-S", "-p", &prompt],
            (Method::Doas, Some(_)) => &[],
            // su passes the words after the user's name on to that user's shell.
            (Method::Su, _) => &["-c", r#"exec "$0" "$@""#],
        };
        let user_args: &[&str] = match self.method {
            Method::Sudo if flags.is_empty() => &["-H", "-u", user, "--"],
            Method::Sudo | Method::Doas => &["-u", user, "--"],
            Method::Su => &[user, "--"],
        };
        argv.extend(required.iter().chain(user_args).map(|word| (*word).to_owned()));
        argv
    }

    /// Returns the program's password prompt when it appears for the `count`th time. Only sudo
    /// allows a custom one, and su does not ask twice.
    fn prompt(&self, launch_token: &LaunchToken, count: usize) -> Option<PasswordPrompt> {
        match self.method {
            Method::Sudo => Some(PasswordPrompt::Text(launch_token.prompt(), count)),
            Method::Doas => Some(PasswordPrompt::Text(") password: ".to_owned(), count)),
            Method::Su => (count == 1).then_some(PasswordPrompt::AnyQuestion),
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
        } else if demands_terminal(text) {
            format!("{program} requires a terminal, which is available only over SSH")
        } else if text.contains("account is currently not available") {
            "the user has no login shell; set `become_flags: -s /bin/sh`".to_owned()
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
    let settings = mode.settings().filter(|settings| settings.may_prompt());
    let prompt = |count| settings.and_then(|settings| settings.prompt(launch_token, count));
    let nonce = &launch_token.nonce;
    let event = read_marker_line(pipe, nonce, prompt(1)).await.map_err(connection_error)?;
    let (StartupEvent::Prompt, Some(settings)) = (&event, settings) else {
        return Ok(event.line());
    };
    let Some(password) = &settings.password else {
        return Err(settings.refusal(&format!("{} requires a password", settings.program())));
    };
    let send_password = async {
        pipe.input.write_all(password.expose().as_bytes()).await?;
        pipe.input.write_all(b"\n").await?;
        pipe.input.flush().await
    };
    send_password.await.map_err(connection_error)?;
    match read_marker_line(pipe, nonce, prompt(2)).await.map_err(connection_error)? {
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
    // A shell that denies logins says so on standard output.
    if mode.on_terminal() || mode.settings().is_some_and(|it| it.method == Method::Su) {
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
    if let Some(error) = unloadable::diagnose(&text) {
        return error;
    }
    let was_refused = |settings: &&TargetUser| {
        let is_custom = settings.method == Method::Su || !settings.command.program.is_empty();
        let program = settings.command.program.first().map_or(settings.program(), String::as_str);
        match status {
            Some(126 | 127) if is_custom => text.contains(&format!("{program}: ")),
            _ => is_custom || text.contains(program),
        }
    };
    if let Some(settings) = mode.settings().filter(was_refused) {
        // If only one attempt is allowed, there is no second prompt.
        let wrong_password_messages =
            ["incorrect password", "Authentication fail", "Authorization failed"];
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
        Some(_) | None => ("it exited immediately", Some("does the user have a login shell?")),
    };
    let text = if text.is_empty() { String::new() } else { format!(": {text}") };
    RemoteError::Executor {
        message: format!("the executor does not start: {reason}{text}"),
        hint: hint.map(str::to_owned),
    }
}
