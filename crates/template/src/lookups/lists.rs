//! Lookups that only combine their terms.

use std::collections::BTreeMap;

use minijinja::Error;
use minijinja::value::{Value, ValueKind};

use super::{LookupCall, LookupOptions, invalid, is_list, items_of};
use crate::filters::{
    PythonRandom, pairs_of, subelement_pairs, text_of, tuple, type_name, zip_lists,
};
use crate::limits::{self, Size};
use crate::printf::printf;

/// Flattens `terms` by one level.
pub(super) fn flatten_once(terms: &[Value]) -> Result<Vec<Value>, Error> {
    let mut results = Vec::new();
    for term in terms {
        if is_list(term) { results.extend(items_of(term)?) } else { results.push(term.clone()) }
    }
    Ok(results)
}

pub(super) fn items(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    flatten_once(&call.terms)
}

#[expect(clippy::unnecessary_wraps, reason = "all lookups share one signature")]
pub(super) fn list(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    Ok(call.terms.clone())
}

pub(super) fn flattened(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let mut results = call.terms.clone();
    while results.iter().any(is_list) {
        results = flatten_once(&results)?;
    }
    Ok(results)
}

pub(super) fn dict(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let mut results = Vec::new();
    for term in &call.terms {
        let pairs = pairs_of(term)?.into_iter();
        results
            .extend(pairs.map(|(key, value)| Value::from_pairs([("key", key), ("value", value)])));
    }
    Ok(results)
}

pub(super) fn indexed_items(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let items = flatten_once(&call.terms)?.into_iter().enumerate();
    Ok(items.map(|(index, item)| tuple(vec![Value::from(index), item])).collect())
}

pub(super) fn nested(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    if call.terms.is_empty() {
        return Err(invalid("with_nested requires at least one element in the nested list"));
    }
    let mut rows: Vec<Vec<Value>> = vec![Vec::new()];
    for (index, term) in call.terms.iter().enumerate() {
        let items = flatten_once(std::slice::from_ref(term))?;
        let (mut extended, mut count) = (Vec::new(), 0);
        for (row, item) in rows.iter().flat_map(|row| items.iter().map(move |item| (row, item))) {
            let row = [row.clone(), flatten_once(std::slice::from_ref(item))?].concat();
            count += row.len() + 1;
            limits::check_items(count)?;
            // Ansible flattens each row once more at the end, unless there is only one list.
            let is_last = index > 0 && index + 1 == call.terms.len();
            extended.push(if is_last { flatten_once(&row)? } else { row });
        }
        rows = extended;
    }
    Ok(rows.into_iter().map(Value::from).collect())
}

pub(super) fn together(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    if call.terms.is_empty() {
        return Err(invalid("with_together requires at least one element in each list"));
    }
    let lists: Vec<Vec<Value>> = call.terms.iter().map(items_of).collect::<Result<_, _>>()?;
    let rows = zip_lists(&lists, true, &Value::from(()))?;
    rows.iter().map(|row| flatten_once(row).map(Value::from)).collect()
}

pub(super) fn random_choice(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let index = PythonRandom::new(None)?.below(call.terms.len().max(1))?;
    Ok(call.terms.get(index).cloned().into_iter().collect())
}

pub(super) fn subelements(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let usage = |detail: &str| {
        invalid(format!("subelements lookup expects a list of two or three items, {detail}"))
    };
    let mut options = call.options.clone();
    let (elements, path) = match call.terms.as_slice() {
        [elements, path] => (elements, path),
        [elements, path, flags] if flags.kind() == ValueKind::Map => {
            // Roles put an empty `flags:` beside `skip_missing`. It sets nothing.
            pairs_of(flags)?
                .into_iter()
                .filter(|(_, flag)| !flag.is_none())
                .try_for_each(|(name, flag)| options.set(&name.to_string(), flag))?;
            (elements, path)
        }
        _ => return Err(usage("the optional third item must be a dict with `skip_missing`")),
    };
    // The result of a task or of an item that was skipped has no sublist.
    let is_skipped =
        |value: &Value| value.get_attr("skipped").is_ok_and(|skipped| skipped.is_true());
    let (mut elements, path) = match (elements.kind(), path.as_str()) {
        (ValueKind::Map, Some(_)) if is_skipped(elements) => return Ok(Vec::new()),
        (ValueKind::Map, Some(path)) => {
            (pairs_of(elements)?.into_iter().map(|(_, value)| value).collect(), path)
        }
        (ValueKind::Seq | ValueKind::Iterable, Some(path)) => (items_of(elements)?, path),
        _ => return Err(usage("first a dict or a list, second a string pointing to the subkey")),
    };
    if let Some(other) = elements.iter().find(|element| element.kind() != ValueKind::Map) {
        return Err(invalid(format!(
            "subelements lookup expects a dictionary, not {}",
            type_name(other)
        )));
    }
    elements.retain(|element| !is_skipped(element));
    let path: Vec<String> = path.split('.').map(str::to_owned).collect();
    let pairs = subelement_pairs(&elements, &path, options.flag("skip_missing", false)?)?;
    pairs
        .into_iter()
        .map(|[element, item]| Ok(tuple(vec![without(&element, &path)?, item])))
        .collect()
}

/// Returns `mapping` without the value at `path`.
fn without(mapping: &Value, path: &[String]) -> Result<Value, Error> {
    let mut pairs = Vec::new();
    for (key, value) in pairs_of(mapping)? {
        match path.split_first().filter(|(first, _)| key.as_str() == Some(first)) {
            Some((_, [])) => {}
            Some((_, rest)) => pairs.push((key, without(&value, rest)?)),
            None => pairs.push((key, value)),
        }
    }
    Ok(Value::from_pairs(pairs))
}

pub(super) fn inventory_hostnames(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let groups = call.scope.look_up("groups").unwrap_or_default();
    let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, hosts) in pairs_of(&groups)? {
        let hosts = items_of(&hosts)?.iter().map(text_of).collect::<Result<_, _>>()?;
        members.insert(text_of(&name)?, hosts);
    }
    let all = members.get("all").cloned().unwrap_or_default();
    let hosts: Vec<&str> = all.iter().map(String::as_str).collect();
    let pattern =
        flatten_once(&call.terms)?.iter().map(text_of).collect::<Result<Vec<_>, _>>()?.join(",");
    // A pattern that matches nothing yields an empty list.
    let results = crate::host_pattern::select(&pattern, &hosts, &members).unwrap_or_default();
    Ok(results.into_iter().map(Value::from).collect())
}

/// Implements `sequence`, whose terms are `start=1 end=5 stride=2 format=web%02d` or, for short,
/// `1-5/2:web%02d`.
pub(super) fn sequence(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let terms = if call.terms.is_empty() { vec![String::new()] } else { call.texts()? };
    let (mut results, mut size) = (Vec::new(), Size::default());
    for term in terms {
        let mut options = call.options.clone();
        if term.starts_with(|c: char| c.is_ascii_digit()) {
            set_short_form(&term, &mut options)?;
        } else if !options.set_inline(&term)?.is_empty() {
            return Err(invalid(format!(
                "`{term}` is not a sequence such as `start=1 end=5` or `1-5`"
            )));
        }
        let format = options.text_or("format", "%d")?;
        for number in sequence_numbers(&options)? {
            let item = Value::from(printf(&format, &[Value::from(number)])?);
            size.add_item(&item)?;
            results.push(item);
        }
    }
    Ok(results)
}

fn set_short_form(term: &str, options: &mut LookupOptions) -> Result<(), Error> {
    let (term, format) = term.split_once(':').map_or((term, None), |(a, b)| (a, Some(b)));
    let (term, stride) = term.split_once('/').map_or((term, None), |(a, b)| (a, Some(b)));
    let (start, end) = term.split_once('-').map_or((None, term), |(a, b)| (Some(a), b));
    let fields = [("start", start), ("end", Some(end)), ("stride", stride), ("format", format)];
    fields.into_iter().try_for_each(|(name, text)| {
        text.map_or(Ok(()), |text| options.set(name, Value::from(text)))
    })
}

fn sequence_numbers(options: &LookupOptions) -> Result<Vec<i64>, Error> {
    let start = options.integer("start")?.unwrap_or(1);
    let stride = options.integer("stride")?.unwrap_or(1);
    let end = match (options.integer("end")?, options.integer("count")?) {
        (Some(end), None) => end,
        (None, Some(0)) => return Ok(Vec::new()),
        (None, Some(count)) => start.saturating_add(count.saturating_mul(stride)).saturating_sub(1),
        (None, None) => return Err(invalid("must specify count or end in with_sequence")),
        (Some(_), Some(_)) => {
            return Err(invalid("can't specify both count and end in with_sequence"));
        }
    };
    match stride {
        0 => Ok(Vec::new()),
        1.. if end < start => Err(invalid("to count backwards make stride negative")),
        ..0 if end > start => Err(invalid("to count forward don't make stride negative")),
        _ => {
            let numbers = std::iter::successors(Some(start), |number| number.checked_add(stride));
            limits::collect(
                numbers.take_while(|number| (start.min(end)..=start.max(end)).contains(number)),
            )
        }
    }
}
