//! Tests that every command line in the docs, in `--help` and in advice parses.

use std::fs;
use std::path::{Path, PathBuf};

use clap::CommandFactory;
use clap::error::ErrorKind;

use super::Cli;

/// Returns the documentation pages, including the README.
fn pages() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let folders = ["", "guide", "internals", "operations", "reference"]
        .map(|folder| root.join("docs").join(folder));
    let files = folders.iter().flat_map(|folder| fs::read_dir(folder).unwrap());
    let pages = files.map(|file| file.unwrap().path());
    pages
        .filter(|page| page.extension().is_some_and(|kind| kind == "md"))
        .chain([root.join("README.md")])
        .collect()
}

/// Extracts the command from a line such as `$ k3sup-rs up -i lab.yaml | tail    # what it does`.
fn command(line: &str) -> Option<Vec<String>> {
    let line = line.trim_start().trim_start_matches("$ ").trim_start_matches("sudo ");
    let command_line = line.starts_with("k3sup-rs ").then_some(line)?;
    // Drop trailing shell syntax and comments.
    let ends = ["  ", " #", " | ", " > ", " && ", " < ", " &"];
    let end =
        ends.iter().filter_map(|end| command_line.find(end)).min().unwrap_or(command_line.len());
    let command_line = command_line.get(..end)?.trim_end_matches(';').trim_end();
    // Skip commands that are abbreviated or continue on the next line.
    (!command_line.contains('…') && !command_line.ends_with('\\'))
        .then(|| shell_words::split(command_line).ok())
        .flatten()
}

/// Returns the parse error for a command line, if any.
fn parse_error(arguments: &[String]) -> Option<String> {
    let error = Cli::command().try_get_matches_from(arguments).err()?;
    let is_help_or_version =
        [ErrorKind::DisplayHelp, ErrorKind::DisplayVersion].contains(&error.kind());
    (!is_help_or_version).then(|| error.to_string())
}

#[test]
fn commands_in_the_docs_parse() {
    let mut count = 0;
    let mut errors = Vec::new();
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        let mut fenced = false;
        for (number, line) in text.lines().enumerate() {
            if line.starts_with("```") {
                fenced = !fenced;
            }
            if !fenced && !line.starts_with("    ") {
                continue;
            }
            let Some(arguments) = command(line) else { continue };
            count += 1;
            if let Some(error) = parse_error(&arguments) {
                errors.push(format!("{}:{}: {line}\n{error}", page.display(), number + 1));
            }
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(count > 50, "only {count} found");
}

#[test]
fn examples_in_the_help_parse() {
    fn check_examples(command: &mut clap::Command, errors: &mut Vec<String>) {
        let help = command.get_after_help().map_or_default(ToString::to_string);
        for line in help.lines() {
            if let Some(error) =
                super::examples::command(line).and_then(|arguments| parse_error(&arguments))
            {
                errors.push(format!("{}: {line}\n{error}", command.get_name()));
            }
        }
        command.get_subcommands_mut().for_each(|command| check_examples(command, errors));
    }
    let mut errors = Vec::new();
    check_examples(&mut Cli::command(), &mut errors);
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

/// Advice must not name a command or an option that does not exist, nor leave a placeholder to the user.
/// Values are known only at run time.
#[test]
fn commands_in_advice_parse() {
    let [quoted, continuation, value, placeholder] = [
        r#"`(k3sup-rs [a-z][^`"\n]*)`|Remedy::run\(&?(?:format!\()?"([^"]*)""#,
        r"\\\n\s*",
        r"\{+[^}]*\}+|[A-Z]{3,}",
        r#"^[^/#]*`(k3sup-rs [a-z]|kubectl )[^`"]*[ /][A-Z]{2,}\b[^`"]*`"#,
    ]
    .map(|pattern| regex::Regex::new(pattern).unwrap());
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut paths = Vec::from(["crates", "playbooks", "src"].map(|name| root.join(name)));
    let (mut count, mut errors) = (0, Vec::new());
    while let Some(path) = paths.pop() {
        paths.extend(fs::read_dir(&path).into_iter().flatten().map(|entry| entry.unwrap().path()));
        if !path.extension().is_some_and(|kind| kind == "rs" || kind == "yml") {
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        let text = continuation.replace_all(&text, "");
        let incomplete = text.lines().filter(|line| placeholder.is_match(line));
        errors.extend(incomplete.map(|line| format!("{}: a placeholder: {line}", path.display())));
        for found in quoted.captures_iter(&text) {
            let line = found
                .get(1)
                .map_or_else(|| format!("k3sup-rs {}", &found[2]), |it| it.as_str().to_owned());
            let line = value.replace_all(&line, "VALUE");
            let Some(arguments) = command(&line) else { continue };
            let Err(error) = Cli::command().try_get_matches_from(arguments) else {
                count += 1;
                continue;
            };
            let kinds = [
                ErrorKind::UnknownArgument,
                ErrorKind::InvalidSubcommand,
                ErrorKind::ArgumentConflict,
            ];
            let message = error.to_string();
            let message = message.lines().next().unwrap_or_default();
            if kinds.contains(&error.kind()) && !message.contains("VALUE") {
                errors.push(format!("{}: {line}: {message}", path.display()));
            }
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(count > 200, "only {count} found");
}

/// A drain does not know its command, so it may advise only the options that all of them have.
#[test]
fn options_in_the_advice_of_drains_exist_in_every_command_that_drains() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("crates");
    let mut paths = Vec::from(
        [
            "ansible/src/modules/cluster/kube_maintenance.rs",
            "protocol/src/kubernetes.rs",
            "kube/src/conditions",
            "kube/src/maintenance",
            "safeguards/src/transaction/conditions.rs",
            "safeguards/src/transaction/drains.rs",
        ]
        .map(|name| root.join(name)),
    );
    let pattern = regex::Regex::new("`(--?[a-z][-a-z]*)[ =`]").unwrap();
    let mut advised = std::collections::BTreeSet::new();
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        for line in text.lines().filter(|line| !line.trim_start().starts_with("//")) {
            advised.extend(pattern.captures_iter(line).map(|found| found[1].to_owned()));
        }
    }
    assert!(advised.contains("--drain-force") && advised.contains("-e"), "{advised:?}");
    let program = Cli::command();
    for name in
        ["install", "join", "os upgrade", "reboot", "remove", "replace", "reset", "up", "upgrade"]
    {
        let command =
            name.split(' ').fold(&program, |parent, word| parent.find_subcommand(word).unwrap());
        for option in &advised {
            let is_known = command.get_arguments().any(|it| {
                it.get_long().is_some_and(|long| *option == format!("--{long}"))
                    || it.get_short().is_some_and(|short| *option == format!("-{short}"))
            });
            assert!(is_known, "a drain advises {option}, which `{name}` does not accept");
        }
    }
}

/// clap wraps longer lines, which breaks the columns of examples and leaves single words on a line.
#[test]
fn the_text_after_the_options_fits_the_width_of_the_help() {
    let root = Cli::command();
    let (mut commands, mut long_lines) = (vec![&root], Vec::new());
    while let Some(command) = commands.pop() {
        let help = command.get_after_help().map_or_default(ToString::to_string);
        long_lines.extend(help.lines().filter(|line| line.chars().count() > 100).map(String::from));
        commands.extend(command.get_subcommands());
    }
    assert!(long_lines.is_empty(), "{long_lines:#?}");
}

#[test]
fn links_in_the_docs_resolve() {
    let link = regex::Regex::new(r"\]\(([^)#:]*)(?:#([^)]*))?\)").unwrap();
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        for captures in link.captures_iter(&text) {
            let path = captures.get(1).unwrap().as_str();
            let target =
                if path.is_empty() { page.clone() } else { page.parent().unwrap().join(path) };
            assert!(target.exists(), "{}: {}", page.display(), captures.get(0).unwrap().as_str());
            let Some(anchor) = captures.get(2) else { continue };
            let titles = fs::read_to_string(&target).unwrap();
            let titles = titles.lines().filter(|line| line.starts_with('#'));
            // Derive anchors as common Markdown renderers do.
            let mut anchors = titles.map(|title| {
                let title = title.trim_start_matches('#').trim().to_lowercase();
                let anchor_chars =
                    title.chars().filter(|char| char.is_alphanumeric() || " -_".contains(*char));
                anchor_chars.collect::<String>().replace(' ', "-")
            });
            assert!(
                anchors.any(|title| title == anchor.as_str()),
                "{}: {}",
                page.display(),
                anchor.as_str()
            );
        }
    }
}
