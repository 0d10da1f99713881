//! Facts about a command line that the typed arguments do not show.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};

/// The repeated `-i` options, and the options that have their default value.
///
/// It declares no options. Flatten it before the fields that it describes, because they take their
/// values out of the matches.
#[derive(Clone, Debug, Default)]
pub struct Occurrences {
    /// The inventories after the first.
    pub(in crate::cli) more_inventories: Vec<PathBuf>,
    defaulted: BTreeSet<String>,
}

impl Occurrences {
    /// Returns whether the option whose field is named `id` was not given.
    pub(in crate::cli) fn is_default(&self, id: &str) -> bool {
        self.defaulted.contains(id)
    }
}

impl clap::FromArgMatches for Occurrences {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let inventories = matches.get_many::<PathBuf>("inventory").into_iter().flatten();
        let is_default = |id: &&str| matches.value_source(id) == Some(ValueSource::DefaultValue);
        let defaulted = matches.ids().map(clap::Id::as_str).filter(is_default);
        Ok(Self {
            more_inventories: inventories.skip(1).cloned().collect(),
            defaulted: defaulted.map(str::to_owned).collect(),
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
