//! Wraps the engine's `sort` and `dictsort` so that they also accept positional arguments, as in
//! Python.

use minijinja::filters::{dictsort, sort};
use minijinja::value::{Kwargs, Rest, Value};
use minijinja::{Environment, Error, ErrorKind, State};

pub(super) fn register(env: &mut Environment<'static>) {
    env.add_filter("sort", sort_filter);
    env.add_filter("dictsort", dictsort_filter);
}

fn sort_filter(
    state: &State<'_, '_>,
    list: Value,
    positional: Rest<Value>,
    named: Kwargs,
) -> Result<Value, Error> {
    sort(state, list, to_kwargs(&["reverse", "case_sensitive", "attribute"], positional, named)?)
}

fn dictsort_filter(map: &Value, positional: Rest<Value>, named: Kwargs) -> Result<Value, Error> {
    dictsort(map, to_kwargs(&["case_sensitive", "by", "reverse"], positional, named)?)
}

/// Converts all arguments to keyword arguments, assigning `names` to the positional ones in order.
fn to_kwargs(names: &[&str], positional: Rest<Value>, named: Kwargs) -> Result<Kwargs, Error> {
    if positional.0.is_empty() {
        return Ok(named);
    }
    if positional.0.len() > names.len() {
        return Err(Error::from(ErrorKind::TooManyArguments));
    }
    let mut all: Vec<(String, Value)> =
        names.iter().map(|name| (*name).to_owned()).zip(positional.0).collect();
    let others: Vec<String> = named.args().map(str::to_owned).collect();
    for name in others {
        let value = named.get::<Value>(&name)?;
        all.push((name, value));
    }
    Ok(all.into_iter().collect())
}
