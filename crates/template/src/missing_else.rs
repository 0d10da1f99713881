//! The value of `a if b` when `b` is false. As in Jinja it is undefined, but false and empty
//! instead of an error, also after it has passed through a variable.

use minijinja::value::Value;
use minijinja::{Environment, UndefinedBehavior};

/// Returns whether `value` comes from an inline `if` without `else`.
pub(super) fn is_missing_else(value: &Value) -> bool {
    if !value.is_undefined() {
        return false;
    }
    // The engine tells the two kinds of undefined values apart only by printing this one.
    let mut env = Environment::empty();
    env.set_undefined_behavior(UndefinedBehavior::Strict);
    env.empty_state().format(value.clone()).is_ok()
}
