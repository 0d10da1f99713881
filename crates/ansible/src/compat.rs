//! The former names of public methods.

use k3sup_rs_cluster::protocol::{Change, ReadResult};
use serde_json::{Map, Value as Json};

use crate::inventory::{HostMention, Inventory};
use crate::modules::{ModulePlan, WaitCondition};
use crate::plan::{PlannedTask, QuorumHazard};
use crate::playbook::program::{PlayProgram, TaskStep};
use crate::playbook::{Inherited, Play, TaskLocation};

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

impl ModulePlan {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `set_job_started`")]
    pub fn say_started(&mut self, id: &str) {
        self.set_job_started(id);
    }
}

impl QuorumHazard {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `from_change`")]
    pub fn of(change: &Change, service: &str) -> Option<Self> {
        Self::from_change(change, service)
    }
}

impl PlannedTask {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_reported_as_changed`")]
    pub fn counts(&self) -> bool {
        self.is_reported_as_changed()
    }
}

impl Inherited {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `merged_with`")]
    pub fn under(&self, inner: &Inherited) -> Inherited {
        self.merged_with(inner)
    }
}

impl TaskLocation {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `search_paths`")]
    pub fn searched(&self) -> Vec<String> {
        self.search_paths()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `task_search_paths`")]
    pub fn searched_for_tasks(&self) -> Vec<String> {
        self.task_search_paths()
    }
}

impl PlayProgram {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `from_play`")]
    pub fn of(play: &Play) -> Self {
        Self::from_play(play)
    }
}

impl TaskStep {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `handles_notification`")]
    pub fn answers(&self, name: &str) -> bool {
        self.handles_notification(name)
    }
}
