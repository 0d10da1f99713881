//! The advice of a finding, as steps that can still be added to and replaced.
//!
//! Advice first says what only a person can do, and then gives complete commands. An alternative is
//! a later sentence that starts with "If".

use std::ops::Deref;

pub(crate) use k3sup_rs_core::advice::Remedy;

use super::cluster_facts::ClusterFacts;
use super::finding::Finding;

/// A finding whose advice is not written out yet.
#[derive(Clone, Debug)]
pub(crate) struct Diagnostic {
    pub(super) finding: Finding,
    pub(super) remedy: Remedy,
}

impl Diagnostic {
    pub(super) fn for_host(self, host: &str) -> Self {
        Self { finding: self.finding.for_host(host), ..self }
    }

    /// Writes the advice into the finding.
    pub(crate) fn finish(self, cluster: &ClusterFacts) -> Finding {
        let has_advice = !self.remedy.is_empty();
        let action = has_advice.then(|| cluster.complete_commands(&self.remedy.to_string()));
        Finding { action, ..self.finding }
    }
}

impl Finding {
    pub(crate) fn with_remedy(self, remedy: Remedy) -> Diagnostic {
        Diagnostic { finding: self, remedy }
    }
}

impl From<Finding> for Diagnostic {
    fn from(mut finding: Finding) -> Self {
        let remedy = finding.action.take().as_deref().map_or_default(Remedy::from_hint);
        Self { finding, remedy }
    }
}

impl Deref for Diagnostic {
    type Target = Finding;

    fn deref(&self) -> &Finding {
        &self.finding
    }
}
