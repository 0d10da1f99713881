//! Generates `docs/reference/commands.md` from the definitions of the commands.

use std::collections::BTreeMap;

use clap::{Arg, Command, CommandFactory as _};

use super::{GROUPS, HELP};
use crate::cli::Cli;

const INTRODUCTION: &str = "\
# Commands

<!-- Generated from src/cli by `UPDATE_REFERENCE=1 cargo test --lib reference_page`. -->

This page has the text of `k3sup-rs COMMAND --help` for every command. See also the
[exit codes](exit-codes.md) and the [JSON events](events.md).";

/// An option that this many commands share is described only once.
const COMMON_USES_MIN: usize = 12;

fn reference_page() -> String {
    let mut root = Cli::command();
    root.build();
    let common = common_rows(&root);
    let (mut index, mut sections) = (Vec::new(), Vec::new());
    for (heading, names) in GROUPS {
        let names = || names.iter().filter(|name| **name != HELP);
        let links: Vec<String> = names().map(|name| format!("[`{name}`](#{name})")).collect();
        index.push(format!("| {heading} | {} |", links.join(", ")));
        sections.push(format!("## {heading}"));
        for command in
            names().flat_map(|name| with_descendants(root.find_subcommand(name).unwrap()))
        {
            sections.extend(section(command, &common));
        }
    }
    format!(
        "{INTRODUCTION}\n\n{}\n\n## Common options\n\n{}\n\n{}\n",
        table("Group | Commands", &index),
        table("Option | Meaning", &common),
        sections.join("\n\n")
    )
}

/// Returns `command` and all visible commands below it.
fn with_descendants(command: &Command) -> Vec<&Command> {
    let children = command.get_subcommands();
    let visible = children.filter(|child| !child.is_hide_set() && child.get_name() != HELP);
    [command].into_iter().chain(visible.flat_map(with_descendants)).collect()
}

/// Returns the words that follow the program's name, such as `snapshot save`.
fn full_name(command: &Command) -> &str {
    command.get_bin_name().unwrap_or_default().trim_start_matches("k3sup-rs ")
}

/// Returns the visible arguments, without those that the command inherits.
fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let is_nested = full_name(command).contains(' ');
    command.get_arguments().filter(move |argument| {
        let is_inherited = matches!(argument.get_long(), Some("help" | "version"))
            || (is_nested && argument.is_global_set());
        !is_inherited && !argument.is_hide_set()
    })
}

/// Returns the rows of the options that many commands share, sorted by name.
fn common_rows(root: &Command) -> Vec<String> {
    let mut uses = BTreeMap::<_, usize>::new();
    for argument in with_descendants(root).into_iter().flat_map(arguments) {
        if let Some(name) = argument.get_long() {
            *uses.entry((name, row(argument))).or_default() += 1;
        }
    }
    uses.retain(|_, count| *count >= COMMON_USES_MIN);
    let mut common: Vec<_> = uses.into_keys().collect();
    // Sections refer to these rows by name, so a second meaning stays with its commands.
    common.dedup_by_key(|(name, _)| *name);
    common.into_iter().map(|(_, row)| row).collect()
}

/// Returns the paragraphs that describe one command.
fn section(command: &Command, common: &[String]) -> Vec<String> {
    let usage = command.clone().render_usage().to_string();
    let mut paragraphs = vec![
        format!("### {}", full_name(command)),
        format!("{}.", command.get_about().unwrap()),
        format!("```text\n{usage}\n```"),
    ];
    paragraphs.extend(code_list("Aliases", command.get_visible_aliases().map(String::from)));
    let (shared, own): (Vec<_>, Vec<_>) =
        arguments(command).partition(|argument| common.contains(&row(argument)));
    if !own.is_empty() {
        paragraphs.push(table("Argument | Meaning", &own.into_iter().map(row).collect::<Vec<_>>()));
    }
    let shared = shared.into_iter().filter_map(Arg::get_long).map(|name| format!("--{name}"));
    paragraphs.extend(code_list("[Common options](#common-options)", shared));
    paragraphs.extend(command.get_after_help().map(|text| format!("```text\n{text}\n```")));
    paragraphs
}

fn row(argument: &Arg) -> String {
    let short = argument.get_long().and(argument.get_short());
    let short = short.map_or_default(|letter| format!("-{letter}, "));
    let mut sentences: Vec<String> = argument.get_help().iter().map(ToString::to_string).collect();
    if argument.get_action().takes_values() {
        if !argument.is_hide_possible_values_set() {
            let values = argument.get_possible_values().into_iter();
            let values = values.filter(|value| !value.is_hide_set());
            sentences.extend(code_list("Values", values.map(|value| value.get_name().to_owned())));
        }
        let defaults = argument.get_default_values().iter();
        sentences.extend(code_list("Default", defaults.map(|value| value.display().to_string())));
    }
    let variable = argument.get_env().filter(|_| !argument.is_hide_env_set());
    sentences.extend(code_list("Environment", variable.map(|name| name.display().to_string())));
    let aliases = argument.get_visible_aliases().unwrap_or_default();
    sentences.extend(code_list("Aliases", aliases.iter().map(|alias| format!("--{alias}"))));
    let cells = [format!("`{short}{argument}`"), sentences.join(". ")];
    format!("| {} |", cells.map(|cell| cell.replace('|', "\\|")).join(" | "))
}

/// Returns `label` and the items as code, unless there are none.
fn code_list(label: &str, items: impl IntoIterator<Item = String>) -> Option<String> {
    let items: Vec<String> = items.into_iter().filter(|item| !item.is_empty()).collect();
    (!items.is_empty()).then(|| format!("{label}: `{}`", items.join("`, `")))
}

fn table(headings: &str, rows: &[String]) -> String {
    format!("| {headings} |\n|---|---|\n{}", rows.join("\n"))
}

#[test]
fn the_reference_page_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/commands.md");
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        std::fs::write(path, reference_page()).unwrap();
    }
    let page = std::fs::read_to_string(path).unwrap();
    assert!(page == reference_page(), "run this test with UPDATE_REFERENCE=1");
}
