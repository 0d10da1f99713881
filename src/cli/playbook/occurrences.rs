//! Facts about a command line that the typed arguments do not show.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};

/// The repeated `-i` options, and the source of each option's value.
///
/// It declares no options. Flatten it before the fields that it describes, because they take their
/// values out of the matches.
#[derive(Clone, Debug, Default)]
pub struct Occurrences {
    /// The inventories after the first.
    pub(in crate::cli) more_inventories: Vec<PathBuf>,
    sources: BTreeMap<String, ValueSource>,
}

impl Occurrences {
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
        Ok(Self {
            more_inventories: inventories.skip(1).cloned().collect(),
            sources: matches.ids().filter_map(source).collect(),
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
