//! Tips for command lines that follow the habits of other tools. The parser's own suggestions go by
//! spelling, and would offer `reset` for `create`.

use std::path::Path;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use k3sup_rs_cluster::rolling::skew::Version;

/// The commands that other tools' commands correspond to.
const COMMANDS: [(&[&str], &str); 15] = [
    (&["down", "halt", "shutdown", "poweroff"], "stop"),
    (&["uninstall", "destroy", "teardown", "purge", "wipe", "nuke"], "reset"),
    (&["create", "apply", "deploy", "provision", "bootstrap", "setup", "build"], "up"),
    (&["add", "add-node", "scale", "sync"], "up"),
    (&["backup"], "snapshot save"),
    (&["backups", "snapshots"], "snapshot list"),
    (&["delete", "rm", "remove-node"], "remove"),
    (&["update"], "upgrade"),
    (&["info", "health", "get", "show"], "status"),
    (&["list", "ls"], "nodes"),
    (&["check", "validate", "test"], "preflight"),
    (&["run", "playbook"], "play"),
    (&["ssh", "shell"], "exec"),
    (&["import"], "adopt"),
    (&["diff"], "up --check --diff"),
];

/// The options that other tools' options correspond to.
const OPTIONS: [(&[&str], &str); 8] = [
    (&["--dry-run", "--dryrun", "--noop", "--plan", "--preview", "-n"], "--check"),
    (&["--auto-approve", "--assume-yes", "--no-confirm"], "--yes"),
    (&["--config", "--hosts"], "--inventory"),
    (&["--json", "--format"], "--output"),
    (&["-o", "--output"], "--file"),
    (&["--force"], "--overwrite"),
    (&["--cluster-name"], "--name"),
    (&["-i", "--identity"], "--ssh-key"),
];

/// Replaces the suggestions in `error` if the user's intent is known. `command` is the subcommand
/// that was being parsed.
pub(in crate::cli) fn with_tip(mut error: clap::Error, command: &clap::Command) -> clap::Error {
    let word = |kind| error.get(kind).map_or_default(ToString::to_string);
    let tip = match error.kind() {
        ErrorKind::InvalidSubcommand => command_tip(&word(ContextKind::InvalidSubcommand), command),
        ErrorKind::UnknownArgument => argument_tip(&word(ContextKind::InvalidArg), command),
        // Where `--output` selects a format, its value may be meant as a file.
        ErrorKind::InvalidValue if word(ContextKind::InvalidArg).starts_with("--output ") => {
            argument_tip("--output", command).map(|tip| format!("to name a file, {tip}"))
        }
        _ => None,
    };
    if let Some(tip) = tip {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

fn counterpart(table: &[(&[&str], &'static str)], word: &str) -> Option<&'static str> {
    table.iter().find(|(words, _)| words.contains(&word)).map(|(_, meant)| *meant)
}

fn command_tip(word: &str, command: &clap::Command) -> Option<String> {
    let meant = counterpart(&COMMANDS, word)?;
    let about = meant
        .split(' ')
        .filter(|word| !word.starts_with('-'))
        .try_fold(command, |command, name| command.find_subcommand(name))?
        .get_about()?;
    Some(format!("use '{} {meant}': {about}", command.get_name()))
}

fn argument_tip(word: &str, command: &clap::Command) -> Option<String> {
    let has_option = |option: &&str| {
        command.get_arguments().any(|argument| argument.get_long() == option.strip_prefix("--"))
    };
    if word.starts_with('-') {
        let meant = counterpart(&OPTIONS, word).filter(has_option)?;
        return Some(format!("use '{meant}'"));
    }
    if Version::parse(word).is_some() && command.get_name() == "upgrade" {
        return Some(format!("to name a version, use '--to {}'", shell_words::quote(word)));
    }
    let path = Path::new(word);
    let is_inventory = path.exists() || path.extension().is_some() || word.contains([',', '@']);
    (is_inventory && has_option(&"--inventory"))
        .then(|| format!("to name an inventory, use '-i {}'", shell_words::quote(word)))
}
