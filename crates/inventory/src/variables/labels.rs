//! The rules of Kubernetes for node labels and taints. Each error is a predicate about the input.

use std::collections::BTreeMap;

use k3sup_rs_cluster::labels::is_reserved_label;

use super::super::names::node_name_problem;

const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

const NAME_RULE: &str = "at most 63 letters, digits, `-`, `_` and `.`, with a letter or digit at \
    both ends";

/// Checks a `key=value` label as the kubelet does for `--node-labels`.
pub(super) fn check_label(label: &str) -> Result<(), String> {
    check_label_syntax(label)?;
    if is_reserved_label(label) {
        return Err("is a reserved label, with which the kubelet does not start: set it in \
            `node_labels` instead"
            .to_owned());
    }
    Ok(())
}

/// Checks a `key=value` label as the API server does.
pub(super) fn check_label_syntax(label: &str) -> Result<(), String> {
    let (key, value) = label.split_once('=').ok_or("is not a label: write `key=value`")?;
    check_key_and_value(key.trim(), value.trim())
}

/// Checks a taint: `key=value:effect` or `key:effect`.
pub(super) fn check_taint(taint: &str) -> Result<(), String> {
    let Some((pair, _)) = taint.rsplit_once(':').filter(|(_, effect)| EFFECTS.contains(effect))
    else {
        return Err("has no valid effect: end it with `:NoSchedule`, `:PreferNoSchedule` or \
            `:NoExecute`"
            .to_owned());
    };
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    check_key_and_value(key, value)
}

/// Returns a key that two different `taints` use with the same effect, which Kubernetes refuses.
pub(super) fn conflicting_taint_key<'a>(taints: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let mut seen = BTreeMap::new();
    taints.map(str::trim).find_map(|taint| {
        let (pair, effect) = taint.rsplit_once(':')?;
        let key = pair.split_once('=').map_or(pair, |(key, _)| key);
        seen.insert((key, effect), taint).filter(|earlier| *earlier != taint).map(|_| key)
    })
}

fn check_key_and_value(key: &str, value: &str) -> Result<(), String> {
    let (prefix, name) = key.split_once('/').map_or((None, key), |(a, b)| (Some(a), b));
    if let Some(problem) = prefix.and_then(node_name_problem) {
        return Err(format!("has an invalid prefix: {problem}"));
    }
    if !is_name(name) {
        return Err(format!("has an invalid key: use {NAME_RULE}"));
    }
    if !value.is_empty() && !is_name(value) {
        return Err(format!("has an invalid value: use {NAME_RULE}"));
    }
    Ok(())
}

fn is_name(text: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_alphanumeric();
    text.len() <= 63
        && text.starts_with(is_alphanumeric)
        && text.ends_with(is_alphanumeric)
        && text.chars().all(|c| is_alphanumeric(c) || matches!(c, '-' | '_' | '.'))
}
