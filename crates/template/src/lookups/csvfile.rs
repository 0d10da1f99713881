//! The `csvfile` lookup.

use minijinja::Error;
use minijinja::value::Value;

use super::files::find_and_decode;
use super::{LookupCall, LookupOptions, flatten_once};
use crate::filters::invalid;

pub(super) fn csvfile(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let no_key =
        || invalid("Search key is required but was not found: give `csvfile` a key to look up");
    if call.terms.is_empty() {
        return Err(no_key());
    }
    // As in Ansible, the options inside a term also apply to the terms after it.
    let mut options = call.options.clone();
    let mut results = Vec::new();
    for term in call.texts()? {
        let key =
            Some(options.set_inline(&term)?).filter(|key| !key.is_empty()).ok_or_else(no_key)?;
        let file = options.text_or("file", "ansible.csv")?;
        let text = find_and_decode(call.scope, &file, options.encoding()?)?;
        let cell = find_cell(&text, &file, &key, &options)?;
        results.extend(cell.or(options.value("default")?.cloned()));
    }
    flatten_once(&results)
}

/// Returns the wanted cell of the first row with `key`.
fn find_cell(
    text: &str,
    file: &str,
    key: &str,
    options: &LookupOptions,
) -> Result<Option<Value>, Error> {
    let delimiter = match options.text_or("delimiter", "TAB")?.as_bytes() {
        b"TAB" | br"\t" => b'\t',
        [delimiter] => *delimiter,
        _ => {
            return Err(invalid(
                "the `delimiter` of the `csvfile` lookup must be TAB or one ASCII character",
            ));
        }
    };
    let (key_column, column) =
        (options.integer("keycol")?.unwrap_or(0), options.integer("col")?.unwrap_or(1));
    let mut reader = csv::ReaderBuilder::new()
        .delimiter(delimiter)
        .has_headers(false)
        .flexible(true)
        .from_reader(text.as_bytes());
    for row in reader.records() {
        let row = row.map_err(|error| invalid(format!("{file}: {error}")))?;
        let cell = |column: i64| {
            let from_end = || row.len().checked_add_signed(isize::try_from(column).ok()?);
            let line = row.position().map_or(0, csv::Position::line);
            usize::try_from(column)
                .ok()
                .or_else(from_end)
                .and_then(|index| row.get(index))
                .ok_or_else(|| invalid(format!("{file}:{line}: the row has no column {column}")))
        };
        if cell(key_column)? == key {
            return cell(column).map(|text| Some(Value::from(text)));
        }
    }
    Ok(None)
}
