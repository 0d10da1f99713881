//! Facts about a command line that the typed arguments do not show.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};

use crate::ops::RunOptions;

const ACCEPT_INVENTORY: &str = "accept-inventory";
const DRAIN_FORCE: &str = "drain-force";
const FROM_CLUSTER: &str = "from-cluster";
const KEEP_CHANGES: &str = "keep-changes";
const OPERANDS: &str = "operands";

/// Returns the positional argument of a command whose released struct has no field for it.
pub(in crate::cli) fn operands(name: &'static str, help: &'static str) -> Arg {
    Arg::new(OPERANDS).value_name(name).help(help)
}

/// Returns the operands that take the place of `--limit`.
pub(in crate::cli) fn hosts(help: &'static str) -> Arg {
    operands("NODE", help).action(ArgAction::Append).conflicts_with("limit")
}

/// Returns the option `--accept-inventory`. The released structs of arguments cannot gain a field.
pub(in crate::cli) fn accept_inventory() -> Arg {
    Arg::new(ACCEPT_INVENTORY).long(ACCEPT_INVENTORY).action(ArgAction::SetTrue).help(
        "Continue although the inventory seems to have a mistake: a misspelt setting, a missing \
         file or an unset environment variable",
    )
}

/// Hides a shared option from the help of a command that refuses it. It is still parsed, so that the
/// refusal can give the reason.
pub(in crate::cli) fn hide_refused(option: Arg) -> Arg {
    option.hide(true)
}

/// Returns the option `--keep-changes`.
pub(in crate::cli) fn keep_changes() -> Arg {
    Arg::new(KEEP_CHANGES)
        .long(KEEP_CHANGES)
        .action(ArgAction::SetTrue)
        .help("Keep the change of a node, and continue, even if it harms the applications")
}

/// Returns the option `--drain-force`, which the refusal of a drain advises in every command.
pub(in crate::cli) fn drain_force() -> Arg {
    Arg::new(DRAIN_FORCE)
        .long(DRAIN_FORCE)
        .action(ArgAction::SetTrue)
        .help("In a drain, also evict the pods that would be lost, lose files or find no room")
}

/// Returns the option `--from-cluster`.
pub(in crate::cli) fn from_cluster(help: &'static str) -> Arg {
    let name = |text: &str| {
        let is_label = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        (is_label && !text.is_empty()).then(|| text.to_owned()).ok_or("not the name of a cluster")
    };
    Arg::new(FROM_CLUSTER).long(FROM_CLUSTER).value_name("NAME").value_parser(name).help(help)
}

/// The repeated `-i` options, and the source of each option's value.
///
/// It declares no options. Flatten it before the fields that it describes, because they take their
/// values out of the matches.
#[derive(Clone, Debug, Default)]
pub struct Occurrences {
    /// The inventories after the first.
    pub(in crate::cli) more_inventories: Vec<PathBuf>,
    /// The values of the argument that [`operands`] returns.
    pub(in crate::cli) operands: Vec<String>,
    sources: BTreeMap<String, ValueSource>,
    from_cluster: Option<String>,
}

impl Occurrences {
    /// Sets the options that no field of the typed arguments holds.
    pub(in crate::cli) fn apply_to(&self, options: &mut RunOptions) {
        options.more_inventories.clone_from(&self.more_inventories);
        options.accept_inventory = self.is_given(ACCEPT_INVENTORY);
        options.keep_changes = self.is_given(KEEP_CHANGES);
        if self.is_given(DRAIN_FORCE) {
            options.extra_vars.push(r#"{"drain_force": true}"#.to_owned());
        }
        options.from_cluster.clone_from(&self.from_cluster);
    }

    /// Returns whether the option whose field is named `id` was not given.
    pub(in crate::cli) fn is_default(&self, id: &str) -> bool {
        self.sources.get(id) == Some(&ValueSource::DefaultValue)
    }

    /// Returns whether the option whose field is named `id` is on the command line.
    pub(in crate::cli) fn is_given(&self, id: &str) -> bool {
        self.sources.get(id) == Some(&ValueSource::CommandLine)
    }
}

impl clap::FromArgMatches for Occurrences {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let inventories = matches.get_many::<PathBuf>("inventory").into_iter().flatten();
        let source = |id: &clap::Id| Some((id.to_string(), matches.value_source(id.as_str())?));
        let operands = matches.try_get_many::<String>(OPERANDS).ok().flatten();
        Ok(Self {
            operands: operands.into_iter().flatten().cloned().collect(),
            more_inventories: inventories.skip(1).cloned().collect(),
            sources: matches.ids().filter_map(source).collect(),
            from_cluster: matches.try_get_one(FROM_CLUSTER).ok().flatten().cloned(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl clap::Args for Occurrences {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}
