//! Lookups in structured files: CSV and INI.

use minijinja::Error;
use minijinja::value::Value;

use super::files::find_and_read;
use super::{FilterArgs, LookupCall, invalid};
use crate::ini::Dialect;
use crate::pattern::{Pattern, RegexFlags};

/// The options written inside a term, as in older playbooks. They override keyword arguments.
struct InlineOptions(Vec<(String, String)>);

impl InlineOptions {
    fn get(&self, args_value: Option<&String>, name: &str, default: &str) -> String {
        let inline =
            self.0.iter().find(|(option_name, _)| option_name == name).map(|(_, value)| value);
        inline.or(args_value).cloned().unwrap_or_else(|| default.to_owned())
    }
}

/// Splits a term into its key and options.
fn split_term(term: &str) -> Result<(String, InlineOptions), Error> {
    if !term.contains('=') {
        return Ok((term.to_owned(), InlineOptions(Vec::new())));
    }
    let (rest, options) = LookupCall::split_options(term)?;
    let key = rest
        .first()
        .ok_or_else(|| invalid("there is no key to look up: the lookup term has only options"))?;
    Ok((key.clone(), InlineOptions(options)))
}

pub(super) fn csvfile(call: &LookupCall<'_>, args: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let default = args.next("default")?;
    let [file, delimiter, col, keycol] =
        ["file", "delimiter", "col", "keycol"].map(|name| args.text(name));
    let (file, delimiter, col, keycol) = (file?, delimiter?, col?, keycol?);
    args.text("encoding")?;
    let mut results = Vec::new();
    for term in call.texts()? {
        let (key, inline) = split_term(&term)?;
        let file = inline.get(file.as_ref(), "file", "ansible.csv");
        let delimiter = match inline.get(delimiter.as_ref(), "delimiter", "TAB").as_str() {
            "TAB" | "\\t" => b'\t',
            other => *other
                .as_bytes()
                .first()
                .ok_or_else(|| invalid("the `delimiter` of the `csvfile` lookup is empty"))?,
        };
        let column = |text: String| {
            text.parse::<usize>().map_err(|_| invalid(format!("`{text}` is not a column number")))
        };
        let value_column = column(inline.get(col.as_ref(), "col", "1"))?;
        let key_column = column(inline.get(keycol.as_ref(), "keycol", "0"))?;
        let text = find_and_read(call.scope, "files", &file)?;
        let mut rows = csv::ReaderBuilder::new()
            .delimiter(delimiter)
            .has_headers(false)
            .flexible(true)
            .from_reader(text.as_bytes());
        let mut value = default.clone();
        for row in rows.records() {
            let row = row.map_err(|error| invalid(format!("{file}: {error}")))?;
            if row.get(key_column) == Some(&key) {
                let cell = row.get(value_column);
                let cell = cell.ok_or_else(|| {
                    invalid(format!("{file}: the row of `{key}` has no column {value_column}"))
                })?;
                value = Some(Value::from(cell));
                break;
            }
        }
        results.extend(value);
    }
    Ok(results)
}

pub(super) fn ini(call: &LookupCall<'_>, args: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let default = args.next("default")?.unwrap_or_else(|| Value::from(""));
    let [file, section, kind] = ["file", "section", "type"].map(|name| args.text(name));
    let (file, section, kind) = (file?, section?, kind?);
    let by_pattern = args.flag("re", false)?;
    let case_sensitive = args.flag("case_sensitive", false)?;
    args.text("encoding")?;
    args.flag("allow_no_value", false)?;
    args.flag("allow_none", false)?;
    args.flag("interpolation", true)?;
    let mut found = Vec::new();
    for term in call.texts()? {
        let (key, inline) = split_term(&term)?;
        let file = inline.get(file.as_ref(), "file", "ansible.ini");
        let section = match inline.get(kind.as_ref(), "type", "ini").as_str() {
            "properties" => String::new(),
            _ => inline.get(section.as_ref(), "section", "global"),
        };
        let by_pattern = by_pattern || inline.get(None, "re", "").eq_ignore_ascii_case("true");
        let text = find_and_read(call.scope, "files", &file)?;
        let entries = entries(&text, &section, case_sensitive);
        let entries =
            entries.ok_or_else(|| invalid(format!("{file} has no section `{section}`")))?;
        if by_pattern {
            let pattern = Pattern::new(&key, RegexFlags::default()).map_err(invalid)?;
            for (name, value) in entries {
                let start = pattern.search(&name).map_err(invalid)?;
                if start.and_then(|found| found.get(0).map(|all| all.start())) == Some(0) {
                    found.push(Value::from(value));
                }
            }
            continue;
        }
        let lookup_key = if case_sensitive { key } else { key.to_lowercase() };
        let value = entries.into_iter().rev().find(|(name, _)| *name == lookup_key);
        found.push(value.map_or_else(|| default.clone(), |(_, value)| Value::from(value)));
    }
    Ok(found)
}

/// Returns the entries of a section as Python's `configparser` reads them. The empty name selects a
/// file without sections.
fn entries(text: &str, section_name: &str, case_sensitive: bool) -> Option<Vec<(String, String)>> {
    // Entries of `DEFAULT` apply to every section.
    let applies =
        |name: Option<&str>| [section_name, "DEFAULT"].contains(&name.unwrap_or_default());
    let sections = Dialect::lookup(case_sensitive).parse_matching(text, applies);
    let exists = sections.iter().any(|section| section.name.unwrap_or_default() == section_name);
    exists.then(|| sections.into_iter().flat_map(|section| section.entries).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_are_read_as_in_python() {
        let text = "[DEFAULT]\nuser = root\n; a remark\n[db]\nHost: db1\nlist = a\n  b\n[web]\nhost=web1\n";
        let pairs = |section| {
            entries(text, section, false).map(|found| {
                found.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>()
            })
        };
        assert_eq!(pairs("db").unwrap(), ["user=root", "host=db1", "list=a\nb"]);
        assert_eq!(pairs("web").unwrap(), ["user=root", "host=web1"]);
        assert_eq!(pairs("none"), None);
    }
}
