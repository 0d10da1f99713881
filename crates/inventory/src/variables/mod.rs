//! The typed description of the cluster variables, and everything that is derived from it.
//!
//! `catalog` has one entry per variable; adding a variable takes nothing else. From it, `normalize`
//! validates a value and converts it to the one form that templates expect, `usage` warns about
//! variables that have no effect, [`json_schema`] generates the schema, [`InventoryOutline`] writes
//! new inventories, and a test generates the reference page.
//!
//! Values are checked in two stages. Resolving a cluster's inventory checks everything that is
//! known on the control node. [`complete`] checks the templates that need a host's facts.

mod address;
mod catalog;
mod collections;
mod definitions;
mod description;
pub(crate) mod facts;
mod foreign;
mod host;
mod input;
mod inputs;
mod kubelet_fields;
mod labels;
mod node_settings;
mod normalize;
mod outline;
mod profiles;
mod references;
mod schema;
pub(crate) mod settings;
mod stages;
mod syntax;
mod usage;

pub use catalog::default_value;
pub(crate) use definitions::Definitions;
pub use facts::GIVEN_FACTS;
pub use host::validation_problem;
pub use inputs::{
    InputKind, InventoryInput, SettingDescription, describe_setting, ignoring_cause,
    intended_setting, read_inputs,
};
pub use node_settings::intended_value;
pub use outline::{InventoryOutline, OutlineHost};
pub use profiles::PROFILE_FILES;
pub use schema::{SchemaSubject, json_schema};
pub(crate) use stages::normalize_inventory;
pub use stages::{Completion, complete, secret_items};
pub use syntax::check_duration;
pub(crate) use usage::{is_node_setting, warn_about_unused};

#[cfg(test)]
mod completeness_tests;
#[cfg(test)]
mod generator_tests;
#[cfg(test)]
mod reference_page;
#[cfg(test)]
mod tests;
