//! Keeps the text of decrypted templates out of errors, and their results out of the output.
//!
//! A decrypted value is a template, as in Ansible. An error that names a variable, a filter or a tag would quote the
//! part of a password that follows `{{` or `{%`.

use k3sup_rs_core::secret::Secret;
use minijinja::Value;

use super::detection::unescape_shell_lengths;
use super::error::{RenderError, TemplateError};
use super::evaluate::has_template;
use super::scope::TemplateScope;
use super::vars::Vars;

/// Returns `result`, the outcome of evaluating `text`. If `text` has a decrypted template, errors quote nothing.
pub(super) fn conceal(
    scope: &TemplateScope,
    text: &str,
    result: Result<Value, RenderError>,
) -> Result<Value, RenderError> {
    if result.is_ok() && scope.state.failure().is_none() {
        return result.inspect(|value| mask_result(scope, text, value));
    }
    if !has_decrypted_template(&scope.vars, text) {
        return result;
    }
    scope.state.conceal_errors();
    result.map_err(RenderError::concealed)
}

/// Has `value` masked like the template `text`, if that is a decrypted value with text of its own.
fn mask_result(scope: &TemplateScope, text: &str, value: &Value) {
    if scope.state.is_secret()
        && let Some((context, plain)) = scope.vars.outside().zip(value.as_str())
        && context.vault_values_in(text).iter().any(|it| it.expose() == text.trim_end())
        && !is_alias(text)
    {
        context.add_plaintext(plain, &Secret::new(plain));
    }
}

/// Returns whether `text` only names another variable, as `{{ inventory_hostname }}` does.
fn is_alias(text: &str) -> bool {
    let name = text.trim().strip_circumfix("{{", "}}");
    name.is_some_and(|it| it.trim().chars().all(|it| it.is_alphanumeric() || "_.".contains(it)))
}

/// Returns the `error` of a template file, which quotes nothing if the file `is_decrypted`.
pub fn file_error(error: TemplateError, is_decrypted: bool) -> TemplateError {
    if is_decrypted { RenderError::from(error).concealed().into() } else { error }
}

/// Returns whether `text` is or contains a decrypted value that has template syntax.
pub fn has_decrypted_template(vars: &Vars, text: &str) -> bool {
    let Some(context) = vars.outside() else { return false };
    let values = context.vault_values_in(&unescape_shell_lengths(text));
    values.iter().any(|value| has_template(value.expose()))
}
