//! Helpers for unit tests.

use k3sup_rs_inventory::{ExtraVars, Inventory};

/// Loads an inventory from YAML `text`.
pub(crate) fn inventory_of(text: &str) -> Inventory {
    let file = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
    std::fs::write(&file, text).unwrap();
    Inventory::load(file.path(), ExtraVars::new()).unwrap()
}
