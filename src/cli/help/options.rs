//! Groups the options that many commands share, so that a command's own options stand out.

use clap::{Arg, Command};

/// The headings and the long names of their options.
const GROUPS: [(&str, &[&str]); 5] = [
    (
        "Inventory and variables",
        &[
            "inventory",
            "limit",
            "extra-vars",
            "accept-inventory",
            "allow-older-checkout",
            "vault-password-file",
            "ask-vault-pass",
            "vault-id",
        ],
    ),
    ("Task execution", &["tags", "skip-tags", "forks", "playbook-dir", "break-lock"]),
    ("Preview and confirmation", &["check", "diff", "yes"]),
    ("Output", &["verbose", "quiet", "output"]),
    (
        "Connection",
        &[
            "user",
            "ssh-key",
            "connection",
            "timeout",
            "ssh-common-args",
            "ssh-extra-args",
            "ask-pass",
            "connection-password-file",
            "become",
            "become-user",
            "become-method",
            "ask-become-pass",
            "become-password-file",
            "bin-dir",
        ],
    ),
];

/// Returns `command` with headings in each subcommand that runs tasks on an inventory. The others
/// have few options, or use the same names for something else.
pub(super) fn with_headings(command: Command) -> Command {
    let runs_tasks = command.get_arguments().any(|option| option.get_long() == Some("tags"));
    let command = command.mut_subcommands(with_headings);
    if runs_tasks { command.mut_args(with_heading) } else { command }
}

fn with_heading(option: Arg) -> Arg {
    let name = option.get_long().unwrap_or_default();
    match GROUPS.iter().find(|(_, names)| names.contains(&name)) {
        Some((heading, _)) if option.get_help_heading().is_none() => option.help_heading(*heading),
        _ => option,
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    fn options(path: &[&str], heading: Option<&str>) -> Vec<String> {
        let root = with_headings(Cli::command());
        let command = path.iter().fold(&root, |parent, name| parent.find_subcommand(name).unwrap());
        let options = command.get_arguments().filter(|it| it.get_help_heading() == heading);
        options.filter_map(Arg::get_long).map(String::from).collect()
    }

    #[test]
    fn only_the_own_options_of_a_command_have_no_heading() {
        assert_eq!(
            options(&["up"], None),
            [
                "save-plan",
                "plan",
                "skip-preflight",
                "force",
                "allow-empty-cluster",
                "allow-stranded-data",
                "from-cluster",
                "keep-changes",
                "allow-lost-edits",
                "allow-no-snapshot",
                "drain-force"
            ]
        );
        assert_eq!(options(&["os", "upgrade"], Some("Output")), ["verbose", "output"]);
    }

    #[test]
    fn every_listed_option_exists() {
        for (heading, names) in GROUPS {
            let found =
                [options(&["up"], Some(heading)), options(&["play"], Some(heading))].concat();
            for name in names {
                assert!(found.iter().any(|it| it == name), "--{name}");
            }
        }
    }
}
