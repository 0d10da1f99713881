//! Warnings in a module's result, which the run shows to the user.

use serde_json::Value as Json;

use super::types::{ModuleInput, ModulePlan};

impl ModulePlan {
    /// Adds `message` to the result's `warnings`.
    pub(super) fn warn(&mut self, message: impl Into<String>) {
        let warnings = self.result.entry("warnings").or_insert_with(|| Json::Array(Vec::new()));
        if let Json::Array(warnings) = warnings {
            warnings.push(message.into().into());
        }
    }

    /// Warns about each of the arguments `keys` that the task sets.
    pub(super) fn warn_unused(&mut self, input: &ModuleInput, keys: &[&str], reason: &str) {
        for key in keys.iter().filter(|key| input.is_set(key)) {
            self.warn(format!("the argument `{key}` has no effect: {reason}"));
        }
    }
}

impl ModuleInput {
    /// Returns whether the argument `key` has a value other than null or the empty string.
    pub(super) fn is_set(&self, key: &str) -> bool {
        self.args.get(key).is_some_and(|value| !value.is_null() && value != "")
    }
}
