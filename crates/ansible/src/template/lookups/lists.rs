//! Lookups that only combine their terms.

use std::collections::BTreeMap;

use minijinja::Error;
use minijinja::value::{Tuple, Value, ValueKind};

use super::{FilterArgs, LookupCall, invalid, items_of, lookup_context};
use crate::template::filters::{pairs_of, subelement_pairs, text_of, zip_lists};

fn is_list(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable)
}

/// Flattens `terms` by one level.
fn flatten_once(terms: &[Value]) -> Result<Vec<Value>, Error> {
    let mut results = Vec::new();
    for term in terms {
        if is_list(term) { results.extend(items_of(term)?) } else { results.push(term.clone()) }
    }
    Ok(results)
}

pub(super) fn items(call: &LookupCall<'_>, _: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    flatten_once(&call.terms)
}

#[expect(clippy::unnecessary_wraps, reason = "all lookups share one signature")]
pub(super) fn list(call: &LookupCall<'_>, _: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    Ok(call.terms.clone())
}

pub(super) fn flattened(call: &LookupCall<'_>, _: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let mut results = call.terms.clone();
    while results.iter().any(is_list) {
        results = flatten_once(&results)?;
    }
    Ok(results)
}

pub(super) fn dict(call: &LookupCall<'_>, _: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let mut results = Vec::new();
    for term in &call.terms {
        let pairs = pairs_of(term)?.into_iter();
        results
            .extend(pairs.map(|(key, value)| Value::from_pairs([("key", key), ("value", value)])));
    }
    Ok(results)
}

pub(super) fn indexed_items(
    call: &LookupCall<'_>,
    _: &mut FilterArgs,
) -> Result<Vec<Value>, Error> {
    let items = flatten_once(&call.terms)?.into_iter().enumerate();
    Ok(items.map(|(index, item)| Value::from(Tuple::new(vec![Value::from(index), item]))).collect())
}

pub(super) fn nested(call: &LookupCall<'_>, _: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let mut all: Vec<Vec<Value>> = vec![Vec::new()];
    for term in &call.terms {
        let items = if is_list(term) { items_of(term)? } else { vec![term.clone()] };
        if all.len().saturating_mul(items.len()) > 100_000 {
            return Err(invalid("the result of the `nested` lookup has more than 100000 items"));
        }
        let extended = all.iter().flat_map(|start| {
            items.iter().map(move |item| {
                let suffix = if is_list(item) {
                    items_of(item).unwrap_or_default()
                } else {
                    vec![item.clone()]
                };
                start.iter().cloned().chain(suffix).collect()
            })
        });
        all = extended.collect();
    }
    Ok(all.into_iter().map(Value::from).collect())
}

pub(super) fn together(call: &LookupCall<'_>, _: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let lists: Vec<Vec<Value>> = call.terms.iter().map(items_of).collect::<Result<_, _>>()?;
    Ok(zip_lists(&lists, true, &Value::from(())).into_iter().map(Value::from).collect())
}

pub(super) fn random_choice(
    call: &LookupCall<'_>,
    _: &mut FilterArgs,
) -> Result<Vec<Value>, Error> {
    let mut bytes = [0; 4];
    lookup_context()?.random(&mut bytes).map_err(invalid)?;
    let index = u32::from_le_bytes(bytes) as usize % call.terms.len().max(1);
    Ok(call.terms.get(index).cloned().into_iter().collect())
}

pub(super) fn subelements(call: &LookupCall<'_>, _: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let [elements, path, flags @ ..] = call.terms.as_slice() else {
        return Err(invalid("`subelements` takes a list and the name of a list in its items"));
    };
    let skip_missing = match flags.first() {
        Some(flags) => flags.get_attr("skip_missing")?.is_true(),
        None => false,
    };
    let elements = match elements.kind() {
        ValueKind::Map => pairs_of(elements)?.into_iter().map(|(_, value)| value).collect(),
        _ => items_of(elements)?,
    };
    let path = text_of(path)?;
    let mut results = Vec::new();
    for pair in subelement_pairs(elements, &path, skip_missing)? {
        let [element, item] = pair.as_slice() else { continue };
        // Remove the sublist from its element.
        let rest = pairs_of(element)?.into_iter().filter(|(key, _)| key.as_str() != Some(&path));
        results.push(Value::from(Tuple::new(vec![Value::from_pairs(rest), item.clone()])));
    }
    Ok(results)
}

pub(super) fn inventory_hostnames(
    call: &LookupCall<'_>,
    _: &mut FilterArgs,
) -> Result<Vec<Value>, Error> {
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
    let results = crate::inventory::select(&pattern, &hosts, &members).unwrap_or_default();
    Ok(results.into_iter().map(Value::from).collect())
}

/// The parameters of `sequence`: `start=1 end=5 stride=2 format=web%02d`, `1-5/2:web%02d`, or
/// keyword arguments with these names.
#[derive(Default)]
struct Sequence {
    start: Option<i64>,
    end: Option<i64>,
    count: Option<i64>,
    stride: Option<i64>,
    format: Option<String>,
}

pub(super) fn sequence(call: &LookupCall<'_>, args: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let keyword_args = Sequence {
        start: args.integer("start")?,
        end: args.integer("end")?,
        count: args.integer("count")?,
        stride: args.integer("stride")?,
        format: args.text("format")?,
    };
    let terms = if call.terms.is_empty() { vec![String::new()] } else { call.texts()? };
    let mut results = Vec::new();
    for term in terms {
        let inline = Sequence::parse(&term)?;
        let sequence_args = Sequence {
            start: inline.start.or(keyword_args.start),
            end: inline.end.or(keyword_args.end),
            count: inline.count.or(keyword_args.count),
            stride: inline.stride.or(keyword_args.stride),
            format: inline.format.or_else(|| keyword_args.format.clone()),
        };
        results.extend(sequence_args.items()?);
    }
    Ok(results)
}

fn parse_integer(text: &str) -> Result<i64, Error> {
    let digits = text.trim();
    let parsed = match digits.strip_prefix("0x") {
        Some(digits) => i64::from_str_radix(digits, 16),
        None if digits.len() > 1 && digits.starts_with('0') => {
            i64::from_str_radix(digits.trim_start_matches("0o"), 8)
        }
        None => digits.parse(),
    };
    parsed.map_err(|_| invalid(format!("`{text}` is not an integer")))
}

impl Sequence {
    fn parse(term: &str) -> Result<Self, Error> {
        let mut sequence_args = Self::default();
        if term.contains('=') {
            let (rest, options) = LookupCall::split_options(term)?;
            if let Some(word) = rest.first() {
                return Err(invalid(format!("the `sequence` option `{word}` is not `name=value`")));
            }
            for (name, value) in options {
                match name.as_str() {
                    "start" => sequence_args.start = Some(parse_integer(&value)?),
                    "end" => sequence_args.end = Some(parse_integer(&value)?),
                    "count" => sequence_args.count = Some(parse_integer(&value)?),
                    "stride" => sequence_args.stride = Some(parse_integer(&value)?),
                    "format" => sequence_args.format = Some(value),
                    _ => return Err(invalid(format!("unknown sequence option `{name}`"))),
                }
            }
            return Ok(sequence_args);
        }
        if term.is_empty() {
            return Ok(sequence_args);
        }
        let (term, format) = term.split_once(':').map_or((term, None), |(a, b)| (a, Some(b)));
        let (term, stride) = term.split_once('/').map_or((term, None), |(a, b)| (a, Some(b)));
        let (start, end) = term.split_once('-').map_or((None, term), |(a, b)| (Some(a), b));
        sequence_args.start = start.map(parse_integer).transpose()?;
        sequence_args.end = Some(parse_integer(end)?);
        sequence_args.stride = stride.map(parse_integer).transpose()?;
        sequence_args.format = format.map(str::to_owned);
        Ok(sequence_args)
    }

    fn items(&self) -> Result<Vec<Value>, Error> {
        let start = self.start.unwrap_or(1);
        let stride = self.stride.unwrap_or(1);
        let end = match (self.end, self.count) {
            (Some(end), None) => end,
            (None, Some(0)) => return Ok(Vec::new()),
            (None, Some(count)) => start.saturating_add(count.saturating_mul(stride)) - 1,
            _ => return Err(invalid("a sequence requires exactly one of `end` and `count`")),
        };
        if stride == 0 {
            return Ok(Vec::new());
        }
        if (stride > 0) != (end >= start) && end != start {
            return Err(invalid("the sequence runs in the opposite direction to its stride"));
        }
        let length = (end - start) / stride + 1;
        if length > 1_000_000 {
            return Err(invalid("the sequence has more than 1000000 items"));
        }
        let format = self.format.as_deref().unwrap_or("%d");
        let style = minijinja::formatting::FormatStyle::Printf;
        (0..length)
            .map(|index| Value::from(start + index * stride))
            .map(|value| minijinja::formatting::format(style, format, &[value]).map(Value::from))
            .collect()
    }
}
