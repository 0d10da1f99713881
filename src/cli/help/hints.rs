//! Completes the commands in the hints of an error, so that they can be run as they are.

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory as _};
use k3sup_rs_core::error::Failure;

use crate::cli::Cli;

/// Returns the options that name the inventories of the command line, each after a space.
pub(in crate::cli) fn inventory_arguments(matches: &ArgMatches) -> String {
    if let Some((_, matches)) = matches.subcommand() {
        return inventory_arguments(matches);
    }
    let values = matches.try_get_raw("inventory").ok().flatten();
    let values =
        values.filter(|_| matches.value_source("inventory") == Some(ValueSource::CommandLine));
    let argument =
        |path: &std::ffi::OsStr| format!(" -i {}", shell_words::quote(&path.to_string_lossy()));
    values.into_iter().flatten().map(argument).collect()
}

/// Appends `inventories` to each command of this program that `failure` advises and that takes them.
pub(in crate::cli) fn complete(mut failure: Failure, inventories: &str) -> Failure {
    if inventories.is_empty() || failure.hints.is_empty() {
        return failure;
    }
    let root = super::with_groups(Cli::command());
    let lacks_inventory = |text: &str| {
        let words: Vec<&str> =
            text.strip_prefix("k3sup-rs ").unwrap_or_default().split(' ').collect();
        let command = words
            .iter()
            .fold(&root, |command, word| command.find_subcommand(word).unwrap_or(command));
        // An option at the end may be waiting for its value.
        let has_no_value = |word: &&str| {
            command.get_arguments().any(|it| {
                it.get_long() == word.strip_prefix("--")
                    && it.get_long().is_some()
                    && it.get_action().takes_values()
            })
        };
        command.get_arguments().any(|it| it.get_id() == "inventory")
            && !words.iter().any(|word| ["-i", "--inventory"].contains(word))
            && !words.last().is_some_and(has_no_value)
    };
    for hint in &mut failure.hints {
        let parts = hint.split('`').zip([false, true].into_iter().cycle());
        let complete = |(text, is_quoted): (&str, bool)| {
            [text, if is_quoted && lacks_inventory(text) { inventories } else { "" }].concat()
        };
        *hint = parts.map(complete).collect::<Vec<_>>().join("`");
    }
    failure
}

#[cfg(test)]
mod tests {
    use k3sup_rs_core::error::ExitCode;

    use super::*;

    #[test]
    fn only_a_command_that_lacks_its_inventory_gets_it() {
        let line = ["k3sup-rs", "token", "rotate", "-i", "my cluster.yaml"];
        let inventories = inventory_arguments(&Cli::command().get_matches_from(line));
        let hint = "`k3sup-rs up`, `k3sup-rs snapshot save`, `k3sup-rs up -i b`, `k3sup-rs upgrade --to`, \
            `k3sup-rs version` or `kubectl get pods`";
        let failure = complete(Failure::new(ExitCode::Refused, "").hint(hint), &inventories);
        let expected = hint
            .replace("up`", "up -i 'my cluster.yaml'`")
            .replace("save`", "save -i 'my cluster.yaml'`");
        assert_eq!(failure.hints, [expected]);
    }
}
