//! Ansible's lookups: `lookup('file', …)`, `query(…)`, and the items of `with_…`.

mod external;
mod files;
mod lists;
mod tables;

pub(super) use files::{search_path, text as text_of_file};
use minijinja::value::{Kwargs, Rest, Value, ValueKind};
use minijinja::{Environment, Error};
use serde_json::{Map, Value as Json};

use super::engine::{OMIT, evaluate_json, render_text};
use super::error::{ErrorKind, TemplateError};
use super::filters::{FilterArgs, invalid, items_of};
use super::json::{from_json, to_json};
use super::lookup_context::PluginKind;
use super::scope::{TemplateScope, current_scope, lookup_context};

/// One invocation of a lookup.
struct LookupCall<'a> {
    scope: &'a TemplateScope,
    terms: Vec<Value>,
    /// Whether the lookup produces the items of a `with_…` loop.
    is_loop: bool,
}

/// The `name=value` options written inside a lookup term.
type TermOptions = Vec<(String, String)>;

type Lookup = fn(&LookupCall<'_>, &mut FilterArgs) -> Result<Vec<Value>, Error>;

/// The built-in lookups by name, except `varnames`, which `run` handles separately.
const LOOKUPS: [(&str, Lookup); 24] = [
    ("csvfile", tables::csvfile),
    ("dict", lists::dict),
    ("env", external::env),
    ("file", files::file),
    ("fileglob", files::fileglob),
    ("first_found", files::first_found),
    ("flattened", lists::flattened),
    ("indexed_items", lists::indexed_items),
    ("ini", tables::ini),
    ("inventory_hostnames", lists::inventory_hostnames),
    ("items", lists::items),
    ("lines", external::lines),
    ("list", lists::list),
    ("nested", lists::nested),
    ("password", external::password),
    ("pipe", external::pipe),
    ("random_choice", lists::random_choice),
    ("sequence", lists::sequence),
    ("subelements", lists::subelements),
    ("template", files::template),
    ("together", lists::together),
    ("unvault", files::unvault),
    ("url", external::url),
    ("vars", external::vars),
];

/// Lookups whose results come only from their terms or from variables. The results of all others
/// are untrusted: a file may have been fetched from a host, and a command may query one.
const TRUST_PRESERVING_LOOKUPS: [&str; 11] = [
    "dict",
    "flattened",
    "indexed_items",
    "items",
    "list",
    "nested",
    "random_choice",
    "sequence",
    "subelements",
    "together",
    "vars",
];

pub(super) fn register(env: &mut Environment<'static>) {
    env.add_function("lookup", |name: &str, terms: Rest<Value>, named: Kwargs| {
        let want_list = named.get::<Option<bool>>("wantlist")?.unwrap_or(false);
        let results = call_lookup(name, terms.0, named)?;
        Ok::<_, Error>(match results {
            Some(results) if want_list => Value::from(results),
            Some(results) => join_results(results),
            None if want_list => Value::from(Vec::<Value>::new()),
            None => Value::from(()),
        })
    });
    for function in ["query", "q"] {
        env.add_function(function, |name: &str, terms: Rest<Value>, named: Kwargs| {
            named.get::<Option<bool>>("wantlist")?;
            Ok::<_, Error>(Value::from(call_lookup(name, terms.0, named)?.unwrap_or_default()))
        });
    }
}

/// Returns a single result as it is, and joins several strings with commas.
fn join_results(mut results: Vec<Value>) -> Value {
    if results.len() == 1 {
        return results.pop().unwrap_or_default();
    }
    let texts: Option<Vec<&str>> = results.iter().map(Value::as_str).collect();
    match texts {
        Some(texts) if !texts.is_empty() => Value::from(texts.join(",")),
        _ => Value::from(results),
    }
}

/// Runs a lookup. Returns `None` if it fails and errors are ignored.
fn call_lookup(name: &str, terms: Vec<Value>, named: Kwargs) -> Result<Option<Vec<Value>>, Error> {
    let ignores_errors =
        matches!(named.get::<Option<String>>("errors")?.as_deref(), Some("ignore" | "warn"));
    let scope = current_scope()?;
    let terms = terms
        .into_iter()
        .map(|term| render_literal_term(&scope, term))
        .collect::<Result<_, _>>()?;
    let call = LookupCall { scope: &scope, terms, is_loop: false };
    match run(name, &call, &mut FilterArgs::new(Vec::new(), named)) {
        Err(_) if ignores_errors => Ok(None),
        result => result.map(Some),
    }
}

/// Renders a term that is a template, if the author wrote it as a literal in the expression.
fn render_literal_term(scope: &TemplateScope, term: Value) -> Result<Value, Error> {
    match term.as_str() {
        Some(text) if text.contains("{{") && TemplateScope::is_literal_in_source(text) => {
            let rendered = render_text(scope, text).map_err(|error| invalid(error.message))?;
            Ok(Value::from(rendered))
        }
        _ => Ok(term),
    }
}

fn run(name: &str, call: &LookupCall<'_>, args: &mut FilterArgs) -> Result<Vec<Value>, Error> {
    let prefixes = ["ansible.builtin.", "community.general."];
    let short_name = prefixes.iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or(name);
    if !TRUST_PRESERVING_LOOKUPS.contains(&short_name) {
        call.scope.state.mark_untrusted();
    }
    if let Some((_, lookup)) = LOOKUPS.iter().find(|(lookup_names, _)| *lookup_names == short_name)
    {
        let results = lookup(call, args)?;
        args.finish()?;
        return Ok(results);
    }
    if short_name == "varnames" {
        return external::varnames(call);
    }
    let context = call.scope.vars.outside();
    let plugin_context = context.filter(|context| context.has_plugin(PluginKind::Lookup, name));
    let Some(plugin) = plugin_context else {
        let lookup_names: Vec<&str> = LOOKUPS.iter().map(|(name, _)| *name).collect();
        return Err(invalid(
            match k3sup_rs_core::yaml::did_you_mean(short_name, lookup_names.iter().copied()) {
                Some(suggestion) => {
                    format!("unknown lookup `{name}`; did you mean `{suggestion}`?")
                }
                None => format!(
                    "unknown lookup `{name}`; the available lookups are {}",
                    lookup_names.join(", ")
                ),
            },
        ));
    };
    let terms: Vec<Json> = call.terms.iter().map(to_json).collect::<Result<_, _>>()?;
    let mut named = Map::new();
    for (name, value) in args.all_named()? {
        named.insert(name, to_json(&value)?);
    }
    let results = plugin.plugin(PluginKind::Lookup, name, &terms, &named).map_err(invalid)?;
    items_of(&from_json(&results))
}

/// Returns the items of a `with_NAME: terms` loop.
pub(super) fn loop_items(
    scope: &TemplateScope,
    name: &str,
    terms: &Json,
) -> Result<Vec<Json>, TemplateError> {
    let explain = |error: Error| scope.state.explain(&error);
    let terms = match terms {
        // Undefined entries in a list of candidate files are skipped.
        Json::Array(items) if name.ends_with("first_found") => {
            let mut candidates = Vec::new();
            for item in items {
                match evaluate_json(scope, item) {
                    Ok(item) => candidates.push(item),
                    Err(error) if error.kind == ErrorKind::Undefined => {
                        scope.state.clear_undefined_causes();
                    }
                    Err(error) => return Err(error),
                }
            }
            Value::from(candidates)
        }
        terms => evaluate_json(scope, terms)?,
    };
    if terms.as_str() == Some(OMIT) {
        return Ok(Vec::new());
    }
    let terms = match terms.kind() {
        ValueKind::Seq | ValueKind::Iterable => items_of(&terms).map_err(explain)?,
        _ => vec![terms],
    };
    let call = LookupCall { scope, terms, is_loop: true };
    let named: Kwargs = std::iter::empty::<(&str, Value)>().collect();
    let results = run(name, &call, &mut FilterArgs::new(Vec::new(), named)).map_err(explain)?;
    results.iter().map(to_json).collect::<Result<_, _>>().map_err(explain)
}

impl LookupCall<'_> {
    fn texts(&self) -> Result<Vec<String>, Error> {
        self.terms.iter().map(super::filters::text_of).collect()
    }

    /// Splits a term into its plain words and its `key=value` options, as written in older
    /// playbooks.
    fn split_options(term: &str) -> Result<(Vec<String>, TermOptions), Error> {
        let words =
            shell_words::split(term).map_err(|_| invalid("a lookup term has an unclosed quote"))?;
        let mut rest = Vec::new();
        let mut options = Vec::new();
        for word in words {
            match word.split_once('=') {
                Some((name, value)) if !name.is_empty() && !name.contains('/') => {
                    options.push((name.to_owned(), value.to_owned()));
                }
                _ => rest.push(word),
            }
        }
        Ok((rest, options))
    }
}
