//! Ansible's lookups: `lookup('file', …)`, `query(…)`, and the items of `with_…`.

mod csvfile;
mod external;
mod files;
mod first_found;
mod ini;
mod lists;
mod options;
mod password;
mod plugin_variables;
mod url;

pub(super) use files::{search_path, text as text_of_file};
use k3sup_rs_core::secret::Secret;
use lists::flatten_once;
use minijinja::value::{Kwargs, Rest, Value};
use minijinja::{Environment, Error};
use options::LookupOptions;
use serde_json::{Map, Value as Json};

use super::engine::OMIT;
use super::error::{ErrorKind, RenderError};
use super::evaluate::{evaluate_json, render_text};
use super::filters::{FilterArgs, defined, invalid, is_list, items_of, join_texts, text_of};
use super::json::{from_json, mapping, to_json};
use super::limits::Size;
use super::lookup_context::PluginKind;
use super::scope::{TemplateScope, current_scope, lookup_context};
use super::trace::LookupOutcome;
use super::trust::Trust::{self, Trusted, Untrusted};

/// One invocation of a built-in lookup.
struct LookupCall<'a> {
    scope: &'a TemplateScope,
    terms: Vec<Value>,
    options: LookupOptions,
    /// For the items of a `with_…` loop, the task's module. It is empty if it is not known.
    loop_module: Option<&'a str>,
}

/// A built-in lookup.
struct Lookup {
    name: &'static str,
    run: fn(&LookupCall<'_>) -> Result<Vec<Value>, Error>,
    /// Only results that come from the terms or from variables are trusted: a file may have been
    /// fetched from a host, and a command may query one.
    trust: Trust,
    options: &'static [&'static str],
}

const fn lookup(
    name: &'static str,
    run: fn(&LookupCall<'_>) -> Result<Vec<Value>, Error>,
    trust: Trust,
    options: &'static [&'static str],
) -> Lookup {
    Lookup { name, run, trust, options }
}

#[rustfmt::skip]
static LOOKUPS: [Lookup; 26] = [
    lookup("config", external::config, Untrusted, &[
        "on_missing", "plugin_name", "plugin_type", "show_origin",
    ]),
    lookup("csvfile", csvfile::csvfile, Untrusted, &[
        "col", "default", "delimiter", "encoding", "file", "keycol",
    ]),
    lookup("dict", lists::dict, Trusted, &[]),
    lookup("env", external::env, Untrusted, &["default"]),
    lookup("file", files::file, Untrusted, &["lstrip", "rstrip"]),
    lookup("fileglob", files::fileglob, Untrusted, &[]),
    lookup("first_found", first_found::first_found, Untrusted, &["files", "paths", "skip"]),
    lookup("flattened", lists::flattened, Trusted, &[]),
    lookup("indexed_items", lists::indexed_items, Trusted, &[]),
    lookup("ini", ini::ini, Untrusted, &[
        "allow_no_value", "allow_none", "case_sensitive", "default", "encoding", "file",
        "interpolation", "re", "section", "type",
    ]),
    lookup("inventory_hostnames", lists::inventory_hostnames, Untrusted, &[]),
    lookup("items", lists::items, Trusted, &[]),
    lookup("lines", external::lines, Untrusted, &[]),
    lookup("list", lists::list, Trusted, &[]),
    lookup("nested", lists::nested, Trusted, &[]),
    lookup("password", password::password, Untrusted, &[
        "chars", "encrypt", "ident", "length", "seed",
    ]),
    lookup("pipe", external::pipe, Untrusted, &[]),
    lookup("random_choice", lists::random_choice, Trusted, &[]),
    lookup("sequence", lists::sequence, Trusted, &["count", "end", "format", "start", "stride"]),
    lookup("subelements", lists::subelements, Trusted, &["skip_missing"]),
    lookup("template", files::template, Untrusted, &[
        "comment_end_string", "comment_start_string", "convert_data", "jinja2_native",
        "template_vars", "trim_blocks", "variable_end_string", "variable_start_string",
    ]),
    lookup("together", lists::together, Trusted, &[]),
    lookup("unvault", files::unvault, Untrusted, &[]),
    lookup("url", url::url, Untrusted, &[
        "ca_path", "ciphers", "follow_redirects", "force", "force_basic_auth", "headers",
        "http_agent", "password", "split_lines", "timeout", "unix_socket", "unredirected_headers",
        "use_gssapi", "use_netrc", "use_proxy", "username", "validate_certs",
    ]),
    lookup("varnames", external::varnames, Untrusted, &[]),
    lookup("vars", external::vars, Trusted, &["default"]),
];

/// The lookup that stands in for the collection's own, which has more options, if that is not installed.
static SOPS: Lookup = lookup("community.sops.sops", files::sops, Untrusted, &["rstrip"]);

/// The built-in lookups that run a command, send a request or write a file.
const WITH_SIDE_EFFECTS: [&str; 4] = ["lines", "password", "pipe", "url"];

fn find(name: &str) -> Option<&'static Lookup> {
    let prefixes = ["ansible.builtin.", "ansible.legacy.", "community.general."];
    let short_name = prefixes.iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or(name);
    LOOKUPS.iter().find(|lookup| lookup.name == short_name)
}

/// Returns the options that the lookup `name` accepts, or `None` if it is not built in.
pub fn lookup_options(name: &str) -> Option<&'static [&'static str]> {
    find(name).map(|lookup| lookup.options)
}

pub(super) fn register(env: &mut Environment<'static>) {
    for (function, is_query) in [("lookup", false), ("query", true), ("q", true)] {
        env.add_function(function, move |name: &str, terms: Rest<Value>, named: Kwargs| {
            call_lookup(name, terms.0, named, is_query)
        });
    }
}

/// Returns a single result as it is, and joins several strings with commas.
fn join_results(mut results: Vec<Value>) -> Result<Value, Error> {
    if results.len() == 1 {
        return Ok(results.pop().unwrap_or_default());
    }
    if !results.is_empty() && results.iter().all(|result| result.as_str().is_some()) {
        return join_texts(",", &results).map(Value::from);
    }
    Ok(Value::from(results))
}

/// Implements `lookup` and `query`.
fn call_lookup(
    name: &str,
    terms: Vec<Value>,
    named: Kwargs,
    is_query: bool,
) -> Result<Value, Error> {
    let mut general = LookupOptions::new("lookup", &["errors", "wantlist"]);
    let mut named = FilterArgs::new(Vec::new(), named).all_named()?;
    for (name, value) in
        named.extract_if(.., |(name, _)| matches!(name.as_str(), "errors" | "wantlist"))
    {
        general.set(&name, value)?;
    }
    let wants_list = general.flag("wantlist", false)? || is_query;
    let errors = general.choice("errors", &["strict", "warn", "ignore"])?;
    let scope = current_scope()?;
    let terms = terms.into_iter().map(|term| render_literal_term(&scope, term));
    let terms: Vec<Value> = terms.collect::<Result<_, _>>()?;
    // `errors` covers what the lookup finds, not a mistake in the call.
    let results = run(&scope, name, terms.clone(), named, None)?;
    trace_lookup(&scope, name, &terms, results.as_deref().unwrap_or_default());
    match results {
        Ok(results) if wants_list => Ok(Value::from(results)),
        Ok(results) => join_results(results),
        Err(error)
            if errors == "strict" || error.kind() == minijinja::ErrorKind::UndefinedError =>
        {
            Err(error)
        }
        Err(error) => {
            if errors == "warn" && !scope.vars.is_speculative() {
                let reason = scope.state.explain(&error);
                lookup_context()?.warn(format!("the `{name}` lookup failed: {reason}"));
            }
            Ok(if wants_list { Value::from(Vec::<Value>::new()) } else { Value::from(()) })
        }
    }
}

/// Notes whether a lookup that reads something outside the inventory has found a value.
fn trace_lookup(scope: &TemplateScope, name: &str, terms: &[Value], results: &[Value]) {
    let name = match find(name) {
        Some(lookup) if lookup.trust == Trusted => return,
        lookup => lookup.map_or(name, |lookup| lookup.name),
    };
    let Some((trace, context)) = scope.trace().zip(scope.vars.outside()) else { return };
    let outcome = |has_value| if has_value { LookupOutcome::Value } else { LookupOutcome::Nothing };
    let terms: Vec<String> = terms.iter().map(ToString::to_string).collect();
    match name {
        "config" | "inventory_hostnames" | "template" | "varnames" => {}
        // The result may be the option `default`.
        "env" => {
            for term in terms {
                let has_value = context.environment(term.trim()).is_some_and(|it| !it.is_empty());
                trace.add_lookup(name, term, outcome(has_value));
            }
        }
        "password" => {
            for (term, password) in terms.iter().zip(results) {
                let path = term.split(' ').next().unwrap_or_default();
                let password = LookupOutcome::Password(password.to_string().as_str().into());
                if path != "/dev/null" {
                    trace.add_lookup(name, path.to_owned(), password);
                }
            }
        }
        _ => {
            let has_value = |it: &Value| !it.is_none() && !it.is_undefined() && it.len() != Some(0);
            trace.add_lookup(name, terms.join(", "), outcome(results.iter().any(has_value)));
        }
    }
}

/// Renders a term that is a template, if the author wrote it as a literal in the expression.
fn render_literal_term(scope: &TemplateScope, term: Value) -> Result<Value, Error> {
    match defined(&term)?.as_str() {
        Some(text) if text.contains("{{") && TemplateScope::is_literal_in_source(text) => {
            let rendered = render_text(scope, text).map_err(RenderError::into_jinja)?;
            Ok(Value::from(rendered))
        }
        _ => Ok(term),
    }
}

/// Runs a lookup. The outer error is an unknown lookup or option, the inner one the lookup's own.
fn run(
    scope: &TemplateScope,
    name: &str,
    terms: Vec<Value>,
    named: Vec<(String, Value)>,
    loop_module: Option<&str>,
) -> Result<Result<Vec<Value>, Error>, Error> {
    let has_plugin =
        || scope.vars.outside().is_some_and(|it| it.has_plugin(PluginKind::Lookup, name));
    let lookup = find(name).or_else(|| (name == SOPS.name && !has_plugin()).then_some(&SOPS));
    if scope.vars.is_speculative()
        && lookup.is_none_or(|lookup| WITH_SIDE_EFFECTS.contains(&lookup.name))
    {
        return Err(invalid(format!("the `{name}` lookup runs only when its task does")));
    }
    let Some(lookup) = lookup else { return run_plugin(scope, name, &terms, named) };
    let mut size = Size::default();
    terms.iter().try_for_each(|term| size.add_value(term))?;
    let mut options = LookupOptions::new(lookup.name, lookup.options);
    for (name, value) in named {
        options.set(&name, value)?;
    }
    if lookup.trust == Untrusted {
        scope.state.mark_untrusted();
    }
    Ok((lookup.run)(&LookupCall { scope, terms, options, loop_module }))
}

/// Like [`run`], for a lookup of the project or of a collection.
fn run_plugin(
    scope: &TemplateScope,
    name: &str,
    terms: &[Value],
    named: Vec<(String, Value)>,
) -> Result<Result<Vec<Value>, Error>, Error> {
    let context = scope.vars.outside();
    let Some(context) = context.filter(|context| context.has_plugin(PluginKind::Lookup, name))
    else {
        let names = LOOKUPS.each_ref().map(|lookup| lookup.name);
        let short_name = name.rsplit('.').next().unwrap_or(name);
        let hint = match k3sup_rs_core::yaml::did_you_mean(short_name, names) {
            Some(suggestion) => format!("did you mean `{suggestion}`?"),
            None => format!("the available lookups are {}", names.join(", ")),
        };
        return Err(invalid(format!("unknown lookup `{name}`; {hint}")));
    };
    scope.state.mark_untrusted();
    let terms: Vec<Json> = terms.iter().map(to_json).collect::<Result<_, _>>()?;
    let named = named.into_iter().map(|(name, value)| Ok((name, to_json(&value)?)));
    let named: Map<String, Json> = named.collect::<Result<_, Error>>()?;
    let variable = |request: &str| plugin_variables::read(scope, request);
    let names = [scope.vars.names(), vec!["hostvars"]].concat();
    let results = context.lookup_plugin(name, &terms, &named, &names, &variable).map_err(invalid);
    if name == SOPS.name {
        scope.state.mark_secret();
        for plain in results.iter().filter_map(Json::as_array).flatten().filter_map(Json::as_str) {
            context.add_plaintext(plain, &Secret::new(plain));
        }
    }
    Ok(results.and_then(|results| items_of(&from_json(&results))))
}

/// Returns the items of a `with_NAME: terms` loop over `module`.
pub(super) fn loop_items(
    scope: &TemplateScope,
    name: &str,
    terms: &Json,
    module: &str,
) -> Result<Vec<Json>, RenderError> {
    let terms = if name.ends_with("first_found") {
        evaluate_candidates(scope, terms, true)?
    } else {
        evaluate_json(scope, terms)?
    };
    if terms.as_str() == Some(OMIT) {
        return Ok(Vec::new());
    }
    let items = || {
        let terms = if is_list(&terms) { items_of(&terms)? } else { vec![terms.clone()] };
        let results = Value::from(run(scope, name, terms, Vec::new(), Some(module))??);
        Ok(match to_json(&results)? {
            Json::Array(items) => items,
            _ => Vec::new(),
        })
    };
    items().map_err(|error| scope.state.explain(&error))
}

/// Evaluates the terms of `with_first_found`, in which any part but the whole may be undefined.
fn evaluate_candidates(
    scope: &TemplateScope,
    terms: &Json,
    is_whole: bool,
) -> Result<Value, RenderError> {
    let part = |part| evaluate_candidates(scope, part, false);
    match (terms, terms.as_object().filter(|map| map.contains_key("files"))) {
        (Json::Array(items), _) => items.iter().map(part).collect(),
        (_, Some(map)) => {
            let pairs = map.iter().map(|(key, item)| Ok((key.as_str(), part(item)?)));
            pairs.collect::<Result<_, _>>().map(mapping)
        }
        _ => match evaluate_json(scope, terms) {
            Err(error)
                if !is_whole
                    && error.kind == ErrorKind::Undefined
                    && scope.state.failure().is_none() =>
            {
                scope.state.clear_undefined_causes();
                Ok(Value::UNDEFINED)
            }
            result => result,
        },
    }
}

impl LookupCall<'_> {
    fn texts(&self) -> Result<Vec<String>, Error> {
        self.terms.iter().map(text_of).collect()
    }
}
