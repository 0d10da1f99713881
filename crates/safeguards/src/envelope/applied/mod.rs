//! The record of what an inventory told a cluster, and the comparison of two. Performs no I/O.

mod changes;
mod slips;

use std::collections::{BTreeMap, BTreeSet};

pub(super) use changes::Difference;
use hmac::{Hmac, KeyInit as _, Mac as _};
use k3sup_rs_core::secret::MASK;
use k3sup_rs_inventory::variables::{InputKind, InventoryInput};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
pub(super) use slips::{SlipSearch, Target, mistake};

use super::git::Commit;

/// The key of a cluster's digests. It has a file of its own, so that nobody can guess a secret from a
/// copy of the record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DigestKey {
    key: String,
}

impl Default for DigestKey {
    /// Generates a key.
    fn default() -> Self {
        Self { key: hex::encode(rand::random::<[u8; 32]>()) }
    }
}

impl DigestKey {
    /// Returns a key for hosts that record none yet, from a `secret` that only they know.
    pub(super) fn derived_from(secret: String) -> Self {
        Self { key: secret }
    }

    pub(super) fn digest(&self, text: &str) -> String {
        let mac =
            Hmac::<Sha256>::new_from_slice(self.key.as_bytes()).ok().filter(|_| !text.is_empty());
        let bytes = mac.map(|mac| mac.chain_update(text).finalize().into_bytes());
        hex::encode(bytes.into_iter().flatten().take(16).collect::<Vec<u8>>())
    }
}

/// An [`InventoryInput`] without its secrets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Input {
    kind: InputKind,
    name: String,
    /// The keyed digest of the value.
    digest: String,
    /// The value with its secrets masked, unless nothing else is left of it.
    value: Option<String>,
    file: Option<String>,
    definition: String,
    /// The file, line and column, as that operator saw them.
    position: String,
    hosts: BTreeSet<String>,
}

impl Input {
    /// `mask` removes known secrets and control characters from a text.
    pub(super) fn new(
        input: InventoryInput,
        key: &DigestKey,
        mask: impl Fn(&str) -> String,
    ) -> Self {
        let text = input.value.expose();
        Self {
            kind: input.kind,
            name: mask(&input.name),
            digest: key.digest(text),
            value: input.shown.as_deref().map(&mask).filter(|shown| shown != MASK),
            file: input.file,
            definition: input.definition,
            position: input.position.map_or_default(|it| it.to_string()),
            hosts: input.hosts,
        }
    }

    pub(super) fn public_value(&self) -> Option<&str> {
        self.value.as_deref()
    }

    /// Returns the name of the variable to which the input belongs.
    fn variable(&self) -> &str {
        self.name.split(['.', '[']).next().unwrap_or_default()
    }

    /// The values are compared too, in case the key of the digests was lost.
    fn has_value_of(&self, other: &Self) -> bool {
        let is_complete = self.value.as_ref().is_some_and(|it| !it.contains(MASK));
        self.digest == other.digest || (is_complete && self.value == other.value)
    }

    fn is_defined_like(&self, other: &Self) -> bool {
        (&self.file, &self.definition) == (&other.file, &other.definition)
    }

    fn is_lookup(&self) -> bool {
        matches!(self.kind, InputKind::Lookup | InputKind::EmptyLookup | InputKind::Password)
    }

    /// Returns the input without its hosts, and without what may change while nothing else does.
    fn essence(&self) -> Self {
        let digest = if self.kind == InputKind::Unused { "" } else { &self.digest }.to_owned();
        Self { digest, position: String::new(), hosts: BTreeSet::new(), ..self.clone() }
    }
}

/// What an inventory told a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AppliedRecord {
    /// The user, machine and process.
    pub(super) by: String,
    pub(super) unix_s: u64,
    pub(super) commit: Option<Commit>,
    /// The hosts that the record describes.
    pub(super) hosts: BTreeSet<String>,
    pub(super) inputs: Vec<Input>,
}

impl AppliedRecord {
    /// Returns the record after a run of this inventory that did not complete the `pending` hosts.
    /// These keep their `previous` inputs.
    pub(super) fn merged_with(&self, previous: Option<&Self>, pending: &BTreeSet<&str>) -> Self {
        let previous_hosts = previous.into_iter().flat_map(|record| &record.hosts);
        let kept: BTreeSet<String> =
            previous_hosts.filter(|it| pending.contains(it.as_str())).cloned().collect();
        let mut inputs: BTreeMap<Input, Input> = BTreeMap::new();
        let mut add = |input: &Input, hosts: BTreeSet<String>| {
            if input.hosts.is_empty() || !hosts.is_empty() {
                let first = || Input { position: input.position.clone(), ..input.essence() };
                inputs.entry(input.essence()).or_insert_with(first).hosts.extend(hosts);
            }
        };
        for input in previous.iter().flat_map(|it| &it.inputs).filter(|_| !kept.is_empty()) {
            add(input, &input.hosts & &kept);
        }
        for input in &self.inputs {
            // What would be evidence of a slip stays evidence for the pending hosts.
            let is_evidence = matches!(input.kind, InputKind::EmptyLookup | InputKind::Unreached);
            if kept.is_empty() || !is_evidence {
                add(input, &input.hosts - &kept);
            }
        }
        Self { hosts: &self.hosts | &kept, inputs: inputs.into_values().collect(), ..self.clone() }
    }

    /// Replaces the setting `name` by that of `current`.
    pub(super) fn take_setting(&mut self, current: &Self, name: &str) {
        self.inputs.retain(|input| input.name != name);
        self.inputs.extend(current.inputs.iter().filter(|input| input.name == name).cloned());
        self.inputs.sort_by_cached_key(Input::essence);
    }

    /// Returns whether the records differ at most in their positions, authors and commits.
    pub(super) fn has_inputs_of(&self, other: &Self) -> bool {
        let essence = |input: &Input| (input.essence(), input.hosts.clone());
        self.hosts == other.hosts
            && self.inputs.iter().map(essence).eq(other.inputs.iter().map(essence))
    }

    /// Returns the name of each setting, with the digest and the hosts of one of its values.
    pub(super) fn settings(&self) -> impl Iterator<Item = (&str, String)> {
        let settings = self.of_kind(InputKind::Setting);
        settings.map(|it| (it.name.as_str(), format!("{} {:?}", it.digest, it.hosts)))
    }

    /// Removes the lookups that have found nothing, with the credentials that are blank for that reason, and returns their names.
    pub(super) fn take_empty_lookups(&mut self) -> Vec<String> {
        self.inputs.retain(|input| input.kind != InputKind::BlankCredential);
        self.inputs
            .extract_if(.., |it| it.kind == InputKind::EmptyLookup)
            .map(|it| it.name)
            .collect()
    }

    fn of_kind(&self, kind: InputKind) -> impl Iterator<Item = &Input> {
        self.inputs.iter().filter(move |input| input.kind == kind)
    }
}
