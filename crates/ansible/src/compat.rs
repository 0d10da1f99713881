//! The former names of public methods.

use k3sup_rs_cluster::protocol::ReadResult;
use serde_json::{Map, Value as Json};

use crate::inventory::{HostMention, Inventory};
use crate::modules::WaitCondition;

impl WaitCondition {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `result_fields`")]
    pub fn said(&self, observed: &ReadResult) -> Map<String, Json> {
        self.result_fields(observed)
    }
}

impl Inventory {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `mentions_of`")]
    pub fn places_of(&self, name: &str) -> Vec<HostMention> {
        self.mentions_of(name)
    }
}
