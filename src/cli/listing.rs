//! `play --syntax-check`, `--list-hosts`, `--list-tasks` and `--list-tags`, none of which contact a
//! host.

use std::collections::BTreeSet;
use std::path::Path;

use k3sup_rs_core::error::Failure;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_ops::playbook_run::Purpose;
use k3sup_rs_runner::reach::fleet;
use k3sup_rs_runner::{ListedPlay, Options, inspect_run, list};

use super::output::{self, Format};
use super::playbook::RunArgs;

/// Options that inspect a playbook instead of running it.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct Listing {
    /// Check the syntax of the playbook, its roles and templates without running it
    #[arg(long)]
    syntax_check: bool,
    /// List the hosts of each play without running it
    #[arg(long)]
    list_hosts: bool,
    /// List the tasks of each play without running it
    #[arg(long)]
    list_tasks: bool,
    /// List the tags of each play without running it
    #[arg(long)]
    list_tags: bool,
}

impl Listing {
    pub(super) fn is_requested(self) -> bool {
        self.syntax_check || self.list_hosts || self.list_tasks || self.list_tags
    }

    /// Prints the listing for the playbook at `path`, whose file name is `name`. `Purpose::Own`
    /// marks it as a user's playbook rather than a built-in one.
    pub(super) fn show(self, args: &RunArgs, path: &Path, name: &str) -> Result<(), Failure> {
        let options = Options {
            tags: args.tags.clone(),
            skip_tags: args.skip_tags.clone(),
            limit: args.limit.clone(),
            ..Options::default()
        };
        let context = args.context();
        let fleet = fleet(&context.inventory_for(Purpose::Own)?, Secret::default());
        let library = context.library(Purpose::Own);
        if self.syntax_check {
            for warning in inspect_run(&library, name, &fleet, &options)? {
                output::error(&format!("warning: {warning}"));
            }
        }
        let plays = list(&library, name, &fleet, &options)?;
        if args.output == Format::Json {
            return output::json(&plays);
        }
        output::line(&format!("\nplaybook: {}", path.display()))?;
        for (number, play) in (1..).zip(&plays).filter(|_| !self.syntax_check) {
            output::line(&self.lines(number, play).join("\n"))?;
        }
        Ok(())
    }

    /// Formats a play as Ansible does, because scripts parse this output.
    fn lines(self, number: u32, play: &ListedPlay) -> Vec<String> {
        let ListedPlay { name, pattern, hosts, tags, tasks } = play;
        let mut lines =
            vec![format!("\n  play #{number} ({pattern}): {name}\t{}", format_tags(tags))];
        if self.list_hosts {
            lines.push(format!("    pattern: ['{pattern}']\n    hosts ({}):", hosts.len()));
            lines.extend(hosts.iter().map(|host| format!("      {host}")));
        }
        if self.list_tasks {
            lines.push("    tasks:".to_owned());
            lines.extend(
                tasks
                    .iter()
                    .map(|task| format!("      {}\t{}", task.name, format_tags(&task.tags))),
            );
        }
        if self.list_tags {
            let all_tags = tasks.iter().flat_map(|task| task.tags.iter().cloned()).collect();
            lines.push(format!("      TASK {}", format_tags(&all_tags)));
        }
        lines
    }
}

fn format_tags(tags: &BTreeSet<String>) -> String {
    format!("TAGS: [{}]", tags.iter().map(String::as_str).collect::<Vec<_>>().join(", "))
}
