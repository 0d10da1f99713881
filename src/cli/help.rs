//! Groups the commands under headings in the top-level `--help`.
//!
//! clap supports only one heading for all subcommands, so the groups are rendered into the help
//! template.

pub(super) mod hints;
mod options;
#[cfg(test)]
mod reference;
mod tips;

use std::fmt::Write as _;

use clap::Command;
pub(super) use tips::with_tip;

/// The headings and their commands, in display order.
const GROUPS: [(&str, &[&str]); 9] = [
    ("Create a cluster", &["init", "up", "kubeconfig", "preflight", "adopt", "lab"]),
    ("Inspect it", &["status", "nodes", "doctor", "logs", "report", "runs", "audit"]),
    (
        "Maintain it",
        &[
            "upgrade", "restart", "reboot", "os", "stop", "start", "defrag", "verify", "replace",
            "remove", "reset",
        ],
    ),
    ("Back it up and restore it", &["snapshot", "volume", "restore", "recover"]),
    ("Credentials", &["token", "certificate", "secrets-encrypt"]),
    ("Inventories and playbooks", &["inventory", "validate", "schema", "play", "exec", "render"]),
    ("Node and store", &["server", "agent", "etcd", "etcdctl", "etcd-snapshot"]),
    ("k3sup compatibility", &["install", "join", "plan", "ready", "node-token", "get-config"]),
    ("Other commands", &["completion", "man", "version", HELP]),
];

/// The number of groups that describe each command. The later ones take one line each.
const DESCRIBED_GROUPS: usize = 6;

/// The command that clap adds only when it parses.
const HELP: &str = "help";

/// Returns `command` with a help template that lists its subcommands by group, and with their
/// options grouped too.
pub(super) fn with_groups(command: Command) -> Command {
    let styles = command.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let (described, listed) = GROUPS.split_at(DESCRIBED_GROUPS);
    let names = described.iter().flat_map(|(_, names)| *names);
    let width = names.map(|name| name.len()).max().unwrap_or_default();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    // Writing to a string cannot fail.
    for (heading, names) in described {
        let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        for name in *names {
            let about = command.find_subcommand(name).and_then(Command::get_about);
            let about = about.map_or_default(ToString::to_string);
            let padding = " ".repeat(width - name.len());
            let _ = writeln!(template, "  {literal}{name}{literal:#}{padding}  {about}");
        }
    }
    template.push('\n');
    for (heading, names) in listed {
        let names = names.join(", ");
        let _ = writeln!(template, "{header}{heading}:{header:#} {literal}{names}{literal:#}");
    }
    let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    options::with_headings(command.help_template(template))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let mut command = Cli::command();
        command.build();
        let visible = command.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<&str> = visible.map(Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn help_starts_with_kubernetes_and_init_and_keeps_options_and_examples() {
        let help = with_groups(Cli::command()).render_help().to_string();
        let parts = [
            "Kubernetes",
            "Usage: k3sup-rs",
            "Create a cluster:\n  init  ",
            "\n  up  ",
            "\nNode and store: server, agent, ",
            "Options:",
            "Examples:",
        ];
        let positions = parts.map(|part| help.find(part).unwrap_or_else(|| panic!("{help}")));
        assert!(positions.is_sorted(), "{help}");
    }
}
