//! Pairs the settings and variables of two records, host by host.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_cluster::change_plan::SettingChange;
use k3sup_rs_inventory::variables::{InputKind, describe_setting};
use k3sup_rs_protocol::layout::Distribution;

use super::{AppliedRecord, Input};

/// A name whose value differs between two records.
pub(super) struct InputChange<'a> {
    pub(super) before: Option<&'a Input>,
    pub(super) after: Option<&'a Input>,
    hosts: Vec<&'a str>,
}

/// The differences on the hosts that both records describe.
pub(in crate::envelope) struct Difference<'a> {
    pub(super) previous: &'a AppliedRecord,
    pub(super) current: &'a AppliedRecord,
    pub(super) changes: Vec<InputChange<'a>>,
}

/// Returns the index of the input of each name and host.
fn index<'a>(
    record: &'a AppliedRecord,
    other: &AppliedRecord,
) -> BTreeMap<(&'a str, &'a str), usize> {
    let mut index = BTreeMap::new();
    for (position, input) in record.inputs.iter().enumerate() {
        let hosts = input.hosts.iter().filter(|host| other.hosts.contains(*host));
        index.extend(hosts.map(|host| ((input.name.as_str(), host.as_str()), position)));
    }
    index
}

impl<'a> Difference<'a> {
    pub(in crate::envelope) fn new(
        previous: &'a AppliedRecord,
        current: &'a AppliedRecord,
    ) -> Self {
        let (old, new) = (index(previous, current), index(current, previous));
        let mut hosts_by_pair: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for key @ (_, host) in old.keys().chain(new.keys().filter(|key| !old.contains_key(*key))) {
            hosts_by_pair.entry((old.get(key), new.get(key))).or_default().push(host);
        }
        let change =
            |((before, after), hosts): ((Option<&usize>, Option<&usize>), _)| InputChange {
                before: before.and_then(|it| previous.inputs.get(*it)),
                after: after.and_then(|it| current.inputs.get(*it)),
                hosts,
            };
        let differs = |change: &InputChange<'_>| {
            change.before.zip(change.after).is_none_or(|(old, new)| !old.has_value_of(new))
        };
        Self {
            previous,
            current,
            changes: hosts_by_pair.into_iter().map(change).filter(differs).collect(),
        }
    }

    /// Returns the changes of settings, as a plan shows them.
    pub(in crate::envelope) fn settings(&self, distribution: Distribution) -> Vec<SettingChange> {
        let mut hosts_by_change: BTreeMap<SettingChange, BTreeSet<&str>> = BTreeMap::new();
        for InputChange { before, after, hosts } in &self.changes {
            let [before, after] =
                [before, after].map(|it| it.filter(|it| it.kind == InputKind::Setting));
            let Some(Input { name, .. }) = before.or(after) else { continue };
            let shown =
                |input: &Input| input.value.clone().unwrap_or_else(|| "(hidden)".to_owned());
            let change = SettingChange {
                name: name.clone(),
                before: before.map(shown),
                after: after.map(shown),
                default: describe_setting(name, distribution).and_then(|it| it.default),
                hosts: Vec::new(),
                effect: None,
            };
            hosts_by_change.entry(change).or_default().extend(hosts);
        }
        let with_hosts = |(change, hosts): (SettingChange, BTreeSet<&str>)| {
            let inputs = || self.previous.inputs.iter().chain(&self.current.inputs);
            let inputs = || inputs().filter(|input| input.name == change.name);
            let is_general =
                inputs().flat_map(|it| &it.hosts).all(|it| hosts.contains(it.as_str()))
                    && (hosts.len() > 1 || self.previous.hosts.len() == 1);
            let hosts = hosts.into_iter().filter(|_| !is_general).map(str::to_owned).collect();
            SettingChange { hosts, ..change }
        };
        hosts_by_change.into_iter().map(with_hosts).collect()
    }
}
