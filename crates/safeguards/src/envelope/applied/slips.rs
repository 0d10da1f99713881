//! Tells a slip from a deliberate edit. A loss alone is an edit; a slip also leaves evidence.

use std::collections::{BTreeMap, BTreeSet};

use k3sup_rs_cluster::change_plan::list;
use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::risk::Risk;
use k3sup_rs_core::yaml::did_you_mean;
use k3sup_rs_inventory::variables::{
    InputKind, describe_setting, ignoring_cause, intended_setting, intended_value,
};
use k3sup_rs_protocol::layout::Distribution;

use super::{Difference, Input};

const CHECK_SPELLING: &str = "check the spelling and the indentation";
const SUPPLY_VALUE: &str = "supply the value or, if it is no longer needed, delete the lookup";

/// The length of values such as `false` and `60`, which unrelated variables share by chance.
const COMMON_VALUE_MAX: usize = 5;

/// Reports evidence that an inventory does not say what its author meant.
pub(in crate::envelope) fn mistake(message: String, advice: &str) -> Problem {
    Problem::new(message, Remedy::manual(advice).then_again()).accepted_as(Risk::Slip)
}

fn slip(input: &Input, evidence: &str, hint: &'static str) -> Problem {
    let separator = if input.position.is_empty() { "" } else { ": " };
    mistake(format!("{}{separator}{evidence}", input.position), hint)
}

fn quoted(inputs: &[&Input]) -> String {
    let names: BTreeSet<String> = inputs.iter().map(|it| format!("`{}`", it.name)).collect();
    list(&Vec::from_iter(names))
}

/// The inputs of the search for slips.
pub(in crate::envelope) struct SlipSearch<'a> {
    pub(in crate::envelope) difference: &'a Difference<'a>,
    pub(in crate::envelope) distribution: Distribution,
    /// Returns whether one of the user's own playbooks or templates reads a variable.
    pub(in crate::envelope) is_used_by_project: &'a dyn Fn(&str) -> bool,
    /// What the run would take from a cluster that has no record to compare with.
    pub(in crate::envelope) unrecorded_losses: Vec<String>,
    /// Whether applying the earlier inventory would not undo the run.
    pub(in crate::envelope) is_destructive: bool,
    /// Set if the run is about to apply new inputs.
    pub(in crate::envelope) target: Option<Target>,
}

/// The cluster that `up` builds.
pub(in crate::envelope) struct Target {
    /// Whether it does not exist yet, so that all inputs are new.
    pub(in crate::envelope) is_new: bool,
    pub(in crate::envelope) has_kubernetes: bool,
    /// The variables that are set to nothing, as in inventories that list all that they know.
    pub(in crate::envelope) blank_variables: BTreeSet<String>,
    /// The groups of the hosts that have no role.
    pub(in crate::envelope) idle_groups: BTreeSet<String>,
}

impl Target {
    /// Finds the groups whose hosts the cluster would lack because of a misspelt name.
    fn misspelt_groups(&self) -> impl Iterator<Item = Problem> {
        self.idle_groups.iter().filter_map(|group| {
            let meant = did_you_mean(group, ["servers", "agents", "loadbalancers"])?;
            let message =
                format!("the hosts of `{group}` have no role; the group may be meant as `{meant}`");
            (group.len().abs_diff(meant.len()) <= 1 && group.get(..1) == meant.get(..1))
                .then(|| mistake(message, CHECK_SPELLING))
        })
    }
}

impl SlipSearch<'_> {
    pub(in crate::envelope) fn find(&self) -> BTreeSet<Problem> {
        let lost = self.lost_inputs();
        let mut slips = BTreeSet::new();
        if !lost.is_empty() {
            slips.extend(self.stray_variables(&lost));
            slips.extend(self.unreached_definitions(&lost));
            slips.extend(lost.iter().filter_map(|old| self.shadowed_key(old)));
            slips.extend(self.missing_files(&lost));
        }
        slips.extend(self.difference.current.inputs.iter().filter_map(|it| self.lost_value(it)));
        slips.extend(self.without_record());
        if let Some(target) = &self.target {
            let Difference { previous, current, .. } = self.difference;
            let was_applied = |input: &Input| {
                let is_same = |old: &Input| old.name == input.name && old.value == input.value;
                !target.is_new && previous.of_kind(input.kind).any(is_same)
            };
            let added = |kind| current.of_kind(kind).filter(|input| !was_applied(input));
            slips.extend(
                added(InputKind::Unused).filter_map(|input| self.without_effect(input, target)),
            );
            slips.extend(added(InputKind::Setting).filter_map(misspelt_value));
            slips.extend(added(InputKind::Unreached).filter_map(|input| self.beside_vars(input)));
            slips.extend(target.misspelt_groups().filter(|_| target.is_new));
        }
        slips
    }

    /// Returns the used inputs that are gone, or have fallen back to a value that they overrode.
    fn lost_inputs(&self) -> Vec<&Input> {
        let Difference { previous, current, changes } = self.difference;
        let is_lost = |old: &Input, new: Option<&Input>| {
            let mut definitions = current.inputs.iter().filter(|it| it.is_defined_like(old));
            match new {
                _ if !matches!(old.kind, InputKind::Setting | InputKind::Variable) => false,
                // The keys of a variable are not listed once nothing reads it.
                None if old.kind == InputKind::Variable => {
                    !current.of_kind(InputKind::Unused).any(|it| it.name == old.variable())
                }
                None => true,
                Some(new) => {
                    definitions.next().is_none()
                        && previous.inputs.iter().any(|it| it.is_defined_like(new))
                }
            }
        };
        changes.iter().filter_map(|it| it.before.filter(|old| is_lost(old, it.after))).collect()
    }

    /// Finds the new variables and keys that `lost` settings may have turned into.
    fn stray_variables(&self, lost: &[&Input]) -> Vec<Problem> {
        let Difference { previous, changes, .. } = self.difference;
        let mut slips = Vec::new();
        for new in changes.iter().filter(|it| it.before.is_none()).filter_map(|it| it.after) {
            let select = |is_related: &dyn Fn(&Input) -> bool| -> Vec<&Input> {
                lost.iter().copied().filter(|old| is_related(old)).collect()
            };
            let (name, indented) = (&new.name, select(&|old| self.is_indented(old, new)));
            if !indented.is_empty() {
                slips.push(slip(
                    new,
                    &format!("{} has become `{name}`", quoted(&indented)),
                    CHECK_SPELLING,
                ));
            }
            let is_known = |old: &Input| match old.kind {
                InputKind::Variable => old.variable() == new.variable(),
                // Another definition now overrides it.
                InputKind::Setting => old.variable() == name && old.is_defined_like(new),
                // The host has joined the variable's group. A `--limit` may also have hidden a slip.
                InputKind::Unused => {
                    old.name == *name && select(&|it| resembles(it, new)).is_empty()
                }
                _ => false,
            };
            if new.kind != InputKind::Unused
                || !indented.is_empty()
                || previous.inputs.iter().any(is_known)
            {
                continue;
            }
            let mut related = select(&|old| resembles(old, new));
            let is_key_of_setting = describe_setting(new.variable(), self.distribution).is_some();
            if related.is_empty()
                && (is_key_of_setting || !(self.is_used_by_project)(new.variable()))
            {
                let meant = intended_setting(name);
                related = select(&|old| {
                    (old.has_value_of(new)
                        && old.value.as_ref().is_none_or(|it| it.len() > COMMON_VALUE_MAX))
                        || old.variable() == meant.as_deref().unwrap_or(new.variable())
                });
            }
            if !related.is_empty() {
                let evidence = format!(
                    "`{name}` is new and nothing uses it, while the inventory loses {}",
                    quoted(&related)
                );
                slips.push(slip(new, &evidence, CHECK_SPELLING));
            }
        }
        slips
    }

    /// Returns whether `new` is the setting `old` inside a mapping that was its neighbour.
    fn is_indented(&self, old: &Input, new: &Input) -> bool {
        let is_same = new.kind == InputKind::Unused || new.has_value_of(old);
        let starts = [0].into_iter().chain(old.name.match_indices('.').map(|(index, _)| index + 1));
        let mut splits = starts.map(|start| old.name.split_at(start));
        is_same
            && new.file == old.file
            && splits.any(|(parent, moved)| {
                let key = moved.split(['.', '[']).next().unwrap_or_default();
                let below = new.name.strip_prefix(parent).unwrap_or_default();
                [moved, key].iter().any(|it| below.ends_with(&format!(".{it}")))
                    && describe_setting(&format!("{parent}{key}"), self.distribution).is_some()
            })
    }

    /// Finds `lost` variables that are still written, but newly in a place that no host reads.
    fn unreached_definitions(&self, lost: &[&Input]) -> Vec<Problem> {
        let Difference { previous, current, .. } = self.difference;
        let is_evidence = |new: &&Input| {
            lost.iter().any(|old| old.variable() == new.name)
                && !previous.inputs.iter().any(|old| old.is_defined_like(new))
        };
        let describe = |new: &Input| {
            let evidence =
                format!("`{}` has become `{}`, which applies to no host", new.name, new.definition);
            slip(new, &evidence, CHECK_SPELLING)
        };
        current.of_kind(InputKind::Unreached).filter(is_evidence).map(describe).collect()
    }

    /// Returns the slip if the lost key or item `old` is still written, but another definition
    /// replaces it on every host.
    fn shadowed_key(&self, old: &Input) -> Option<Problem> {
        let (current, variable) = (self.difference.current, old.variable());
        let settings =
            || current.of_kind(InputKind::Setting).filter(|it| it.variable() == variable);
        let is_shadowed = old.name.strip_prefix(variable)?.starts_with(['.', '['])
            && current.inputs.iter().any(|it| it.is_defined_like(old))
            && !settings().any(|it| it.is_defined_like(old) || it.name == old.name);
        let new = settings().find(|it| is_shadowed && !it.hosts.is_disjoint(&old.hosts))?;
        // An override on the command line is deliberate, unless it only adds items and yet deletes.
        let is_new_item = |it: &Input| {
            it.name.starts_with(&format!("{variable}["))
                && self.difference.previous.inputs.iter().all(|old| old.name != it.name)
        };
        if new.file.is_none() && !(self.is_destructive && settings().all(is_new_item)) {
            return None;
        }
        let evidence = format!(
            "this `{variable}` replaces the whole value that sets `{}` at {}",
            old.name, old.position
        );
        Some(slip(
            new,
            &evidence,
            "mappings and lists are not merged, so keep all their entries in one place",
        ))
    }

    fn missing_files(&self, lost: &[&Input]) -> Vec<Problem> {
        let is_missing = |file: &&String| {
            !file.is_empty()
                && self.difference.current.of_kind(InputKind::File).all(|it| it.name != **file)
        };
        let mut by_file: BTreeMap<&String, Vec<&Input>> = BTreeMap::new();
        for input in lost {
            if let Some(file) = input.file.as_ref().filter(is_missing) {
                by_file.entry(file).or_default().push(input);
            }
        }
        let describe = |(file, inputs): (&String, Vec<&Input>)| {
            let evidence = format!(
                "{file} is missing, empty or no longer read; it supplied {}",
                quoted(&inputs)
            );
            Some(slip(
                inputs.first()?,
                &evidence,
                "restore the file, or pass it again; to drop all its settings, leave `{}` in it",
            ))
        };
        by_file.into_iter().filter_map(describe).collect()
    }

    /// Returns the slip if `new` is an outside value that has gone.
    fn lost_value(&self, new: &Input) -> Option<Problem> {
        let Difference { previous, current, .. } = self.difference;
        let name = &new.name;
        let is_same = |old: &Input| old.name == *name && old.digest == new.digest;
        let is_accepted = || previous.of_kind(new.kind).any(is_same);
        match new.kind {
            InputKind::EmptyLookup if previous.of_kind(InputKind::Lookup).any(is_same) => {
                Some(slip(new, &format!("{name} had a value, and now has none"), SUPPLY_VALUE))
            }
            InputKind::EmptyLookup if !is_accepted() => {
                let is_gone = |old: &&Input| {
                    old.definition == new.definition
                        && !current
                            .inputs
                            .iter()
                            .any(|it| it.is_lookup() && it.digest == old.digest)
                };
                let old = previous.of_kind(InputKind::Lookup).find(is_gone)?;
                Some(slip(
                    new,
                    &format!("{name} has no value, and replaces {}, which had one", old.name),
                    SUPPLY_VALUE,
                ))
            }
            InputKind::Password
                if !is_accepted() && previous.of_kind(new.kind).any(|it| it.name == *name) =>
            {
                let evidence =
                    format!("{name} yields another password, as it does if its file was missing");
                Some(slip(
                    new,
                    &evidence,
                    "copy the password's file from the control node that has it",
                ))
            }
            InputKind::BlankCredential if !is_accepted() => {
                let evidence = format!(
                    "`{name}` is empty, so the servers would use their own credentials, such as an instance role"
                );
                Some(slip(
                    new,
                    &evidence,
                    "supply the value or, if that is intended, delete the key",
                ))
            }
            _ => None,
        }
    }

    fn is_set(&self, setting: &str) -> bool {
        let mut settings = self.difference.current.of_kind(InputKind::Setting);
        settings.any(|it| it.name == setting || it.variable() == setting)
    }

    /// Returns the slip if the new cluster would be another one with the unused variable `input`.
    fn without_effect(&self, input: &Input, target: &Target) -> Option<Problem> {
        let name = input.name.as_str();
        // One inventory may have the releases of both distributions, and choose with `distribution`.
        let is_alternative = ["k3s_", "kubernetes_"].iter().any(|it| name.starts_with(it))
            && self.is_set("distribution")
            && ["kubernetes_version", "k3s_version", "k3s_channel", "k3s_binary", "k3s_bin_dir"]
                .iter()
                .any(|it| self.is_set(it));
        let ignored = ignoring_cause(name, self.distribution, target.has_kubernetes);
        let (evidence, hint) = if let Some(cause) = ignored.filter(|_| !is_alternative) {
            (
                format!("the cluster would ignore `{name}`: {cause}"),
                "add what the setting needs, or delete the setting",
            )
        } else {
            // A name such as `bucket` is only evidence beside the mapping that has such a key.
            let is_likely = |meant: &String| {
                name.contains('-') || meant.split_once('.').is_none_or(|it| self.is_set(it.0))
            };
            let meant = intended_setting(name)
                .filter(|it| it != name && !self.is_set(it))
                .filter(is_likely)?;
            (format!("nothing uses `{name}`, which may be meant as `{meant}`"), CHECK_SPELLING)
        };
        let is_deliberate =
            target.blank_variables.contains(name) || (self.is_used_by_project)(name);
        (!is_deliberate).then(|| slip(input, &evidence, hint))
    }

    /// Returns the slip if the setting `input` is a key of a group, instead of a key of its `vars`.
    fn beside_vars(&self, input: &Input) -> Option<Problem> {
        let parents: Vec<&str> = input.definition.split('.').rev().skip(1).collect();
        let is_group = matches!(parents[..], ["all"] | [_, "children", ..]);
        let name = &input.name;
        let evidence = format!("`{name}` applies to no host, because it is not under `vars`");
        (is_group && !self.is_set(name)).then(|| slip(input, &evidence, CHECK_SPELLING))
    }

    /// Without a record nothing is known to be new, so only a likely cause of a loss is evidence.
    fn without_record(&self) -> Vec<Problem> {
        let current = self.difference.current;
        let describe = |input: &Input| {
            let (cause, hint) = match input.kind {
                InputKind::EmptyLookup => (format!("{} has no value", input.name), SUPPLY_VALUE),
                InputKind::Unused => {
                    let meant = intended_setting(&input.name).filter(|it| !self.is_set(it))?;
                    (
                        format!("nothing uses `{}`, which may be meant as `{meant}`", input.name),
                        CHECK_SPELLING,
                    )
                }
                _ => return None,
            };
            let losses = list(&self.unrecorded_losses);
            Some(slip(
                input,
                &format!("{cause}, and the run would remove or overwrite {losses}"),
                hint,
            ))
        };
        current
            .inputs
            .iter()
            .filter(|_| !self.unrecorded_losses.is_empty())
            .filter_map(describe)
            .collect()
    }
}

/// Returns the slip if the node would ignore a word of the setting `input`.
fn misspelt_value(input: &Input) -> Option<Problem> {
    let text = format!("{} {}", input.name.strip_prefix("config.")?, input.value.as_deref()?);
    let mut words = text.split([' ', ',', '[', ']']);
    let setting = words.next()?;
    let (word, meant) = words.find_map(|word| Some((word, intended_value(setting, word)?)))?;
    let evidence = format!("`{word}` in `{setting}` has no effect, and may be meant as `{meant}`");
    Some(slip(input, &evidence, CHECK_SPELLING))
}

/// Returns whether the name of `new` is like one of the keys that lead to `old`.
fn resembles(old: &Input, new: &Input) -> bool {
    let key = new.name.rsplit('.').next().unwrap_or_default();
    let keys = || old.name.split(['.', '[', ']']).filter(|it| !it.is_empty());
    keys().any(|it| it == key) || did_you_mean(key, keys()).is_some()
}
