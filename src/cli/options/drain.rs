//! The options of the commands that drain nodes.

use k3sup_rs_inventory::variables::check_duration;
use k3sup_rs_ops::RunOptions;
use serde_json::{Map, Value as Json, json};

use super::SharedOptions;

/// Overrides for the inventory's `drain` variables.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Drain options")]
pub(in crate::cli) struct DrainArgs {
    /// Do not drain: pods stop with their node, whatever their disruption budgets say
    #[arg(long, conflicts_with_all = ["drain_timeout", "drain_selector", "drain_force"])]
    no_drain: bool,
    /// How long a node's drain may take; 0 sets no limit [default: 120s]
    #[arg(long, value_name = "DURATION", value_parser = check_duration)]
    drain_timeout: Option<String>,
    /// Evict only the pods that this label selector matches
    #[arg(long, value_name = "SELECTOR")]
    drain_selector: Option<String>,
    #[command(flatten)]
    force: DrainForceArgs,
}

/// The option that the refusal of a drain advises, which every command that drains has.
#[derive(Debug, Default, clap::Args)]
pub(in crate::cli) struct DrainForceArgs {
    /// In a drain, also evict the pods that would be lost, lose files or find no room
    #[arg(long)]
    drain_force: bool,
}

impl SharedOptions for DrainForceArgs {
    fn apply(&self, options: &mut RunOptions) {
        options
            .extra_vars
            .extend(self.drain_force.then(|| json!({ "drain_force": true }).to_string()));
    }
}

impl SharedOptions for DrainArgs {
    fn apply(&self, options: &mut RunOptions) {
        let variables = [
            ("drain", self.no_drain.then_some(json!(false))),
            ("drain_timeout", self.drain_timeout.as_deref().map(Json::from)),
            ("drain_selector", self.drain_selector.as_deref().map(Json::from)),
        ];
        let given =
            variables.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        let given = Some(given.collect::<Map<_, _>>()).filter(|given| !given.is_empty());
        options.extra_vars.extend(given.map(|given| Json::Object(given).to_string()));
        self.force.apply(options);
    }
}
