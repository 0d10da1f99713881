//! Identifies the operator (user, machine and process) for locks and journals.

/// Returns the user, machine and process, for example `ada@laptop pid 4711`.
pub fn owner() -> String {
    let user = ["SUDO_USER", "USER", "LOGNAME"]
        .iter()
        .find_map(|name| std::env::var(name).ok().filter(|name| !name.is_empty()))
        .unwrap_or_else(|| "somebody".to_owned());
    format!("{user}@{} pid {}", hostname(), std::process::id())
}

/// Returns the control node's host name.
pub(crate) fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
