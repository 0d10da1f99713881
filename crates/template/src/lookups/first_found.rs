//! The `first_found` lookup.

use minijinja::Error;
use minijinja::value::{Value, ValueKind};

use super::files::find_file;
use super::options::split_list;
use super::{LookupCall, LookupOptions};
use crate::filters::{defined, invalid, is_list, items_of, join, type_name};
use crate::scope::is_lazy;

const FILE_SEPARATORS: [char; 2] = [',', ';'];
const PATH_SEPARATORS: [char; 3] = [',', ':', ';'];

pub(super) fn first_found(call: &LookupCall<'_>) -> Result<Vec<Value>, Error> {
    let mut search = Search { call, options: call.options.clone(), candidates: Vec::new() };
    for term in &call.terms {
        search.add(term)?;
    }
    if call.terms.is_empty() {
        search.add_files(&call.options.list("files", &FILE_SEPARATORS)?)?;
    } else if call.options.value("files")?.is_some() {
        return Err(invalid(
            "`first_found` takes its files either as terms or in `files`, not both",
        ));
    }
    let kinds: &[&str] = match call.loop_module {
        Some(module) if module.contains("template") => &["templates"],
        Some(module) if module.contains("var") => &["vars"],
        // The module is not known, or is one such as `include_tasks`.
        Some(module) if module.is_empty() || module.contains("include") => {
            &["files", "templates", "vars", "tasks"]
        }
        _ => &["files"],
    };
    for file in &search.candidates {
        for kind in kinds {
            if let Some(path) = find_file(call.scope, kind, file)? {
                return Ok(vec![Value::from(path)]);
            }
        }
    }
    if search.options.flag("skip", false)? {
        return Ok(Vec::new());
    }
    Err(invalid(format!(
        "No file was found when using first_found; it looked for: {}",
        search.candidates.join(", ")
    )))
}

struct Search<'a> {
    call: &'a LookupCall<'a>,
    /// The keyword arguments, overridden by the last term that is a mapping.
    options: LookupOptions,
    candidates: Vec<String>,
}

impl Search<'_> {
    /// In a loop, a name that is undefined is no candidate, such as one made from a missing fact.
    fn without_undefined(&self, value: &Value) -> Result<Value, Error> {
        if self.call.loop_module.is_none() || !is_list(value) {
            return Ok(value.clone());
        }
        Ok(items_of(value)?.into_iter().filter(|item| !item.is_undefined()).collect())
    }

    fn add(&mut self, term: &Value) -> Result<(), Error> {
        match term.kind() {
            ValueKind::Undefined if self.call.loop_module.is_some() => Ok(()),
            ValueKind::String => self.add_files(&split_list(term, &FILE_SEPARATORS)?),
            ValueKind::Seq | ValueKind::Iterable => {
                items_of(term)?.iter().try_for_each(|term| self.add(term))
            }
            ValueKind::Map => {
                self.options = self.call.options.clone();
                // The keys of a mapping with an undefined value cannot be listed.
                let names = if is_lazy(term) {
                    ["files", "paths", "skip"].map(Value::from).into()
                } else {
                    items_of(term)?
                };
                for name in names {
                    let value = self.without_undefined(&term.get_item(&name)?)?;
                    if !value.is_undefined() {
                        self.options.set(&name.to_string(), value)?;
                    }
                }
                self.add_files(&self.options.list("files", &FILE_SEPARATORS)?)
            }
            _ => {
                let found = type_name(defined(term)?);
                Err(invalid(format!(
                    "a term of `first_found` must be a string, list or mapping, not {found}"
                )))
            }
        }
    }

    /// Adds all `files` in the first path, then all in the second, and so on.
    fn add_files(&mut self, files: &[String]) -> Result<(), Error> {
        let mut paths = self.options.list("paths", &PATH_SEPARATORS)?;
        paths.resize(paths.len().max(1), String::new());
        self.candidates
            .extend(paths.iter().flat_map(|path| files.iter().map(move |file| join(path, file))));
        Ok(())
    }
}
