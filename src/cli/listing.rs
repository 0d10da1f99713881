//! `play --syntax-check`, `--list-hosts`, `--list-tasks` and `--list-tags`: no host is touched.

use std::collections::BTreeSet;
use std::path::Path;

use k3sup_rs_core::error::Failure;
use k3sup_rs_core::secret::Secret;
use k3sup_rs_runner::reach::fleet;
use k3sup_rs_runner::{ListedPlay, Options, list};

use super::output::{self, Format};
use super::playbook::RunArgs;
use crate::ops::playbook_run::Purpose;

/// What is shown in the place of a run.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct Listing {
    /// Read the playbook with its roles and templates, and run nothing
    #[arg(long)]
    syntax_check: bool,
    /// Show the hosts of each play, and run nothing
    #[arg(long)]
    list_hosts: bool,
    /// Show the tasks of each play, and run nothing
    #[arg(long)]
    list_tasks: bool,
    /// Show the tags of each play, and run nothing
    #[arg(long)]
    list_tags: bool,
}

impl Listing {
    pub(super) fn is_wanted(self) -> bool {
        self.syntax_check || self.list_hosts || self.list_tasks || self.list_tags
    }

    /// Shows the playbook at `path`, which is called `name` in its directory.
    pub(super) fn show(self, args: &RunArgs, path: &Path, name: &str) -> Result<(), Failure> {
        let options = Options {
            tags: args.tags.clone(),
            skip_tags: args.skip_tags.clone(),
            limit: args.limit.clone(),
            ..Options::default()
        };
        let context = args.context();
        let fleet = fleet(&context.inventory_for(Purpose::Own)?, Secret::default());
        let plays = list(&context.library(Purpose::Own), name, &fleet, &options)?;
        if args.output == Format::Json {
            return output::json(&plays);
        }
        output::line(&format!("\nplaybook: {}", path.display()))?;
        for (number, play) in (1..).zip(&plays).filter(|_| !self.syntax_check) {
            output::line(&self.lines(number, play).join("\n"))?;
        }
        Ok(())
    }

    /// In Ansible's form, which scripts read.
    fn lines(self, number: u32, play: &ListedPlay) -> Vec<String> {
        let ListedPlay { name, pattern, hosts, tags, tasks } = play;
        let mut lines = vec![format!("\n  play #{number} ({pattern}): {name}\t{}", shown(tags))];
        if self.list_hosts {
            lines.push(format!("    pattern: ['{pattern}']\n    hosts ({}):", hosts.len()));
            lines.extend(hosts.iter().map(|host| format!("      {host}")));
        }
        if self.list_tasks {
            lines.push("    tasks:".to_owned());
            lines.extend(
                tasks.iter().map(|task| format!("      {}\t{}", task.name, shown(&task.tags))),
            );
        }
        if self.list_tags {
            let all = tasks.iter().flat_map(|task| task.tags.iter().cloned()).collect();
            lines.push(format!("      TASK {}", shown(&all)));
        }
        lines
    }
}

fn shown(tags: &BTreeSet<String>) -> String {
    format!("TAGS: [{}]", tags.iter().map(String::as_str).collect::<Vec<_>>().join(", "))
}
